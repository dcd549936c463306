"""The build hook: puts libdkc, and cffi declarations generated from its header, into the wheel.

The library is compiled with cargo, unless $DKC_LIBRARY names a prefix that has `lib/libdkc.so.0`.
"""

import json
import os
import re
import shutil
import subprocess
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

import cffi
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Hook(BuildHookInterface[Any]):
    """Adds the files that are not in `src`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Builds the files, and tags the wheel: it fits every Python 3, but only this platform."""
        if self.target_name == "sdist":
            raise RuntimeError("a source archive would lack libdkc: build a wheel, with `python -m build --wheel`")
        if version == "editable":
            raise RuntimeError("an editable install would lack libdkc: run `pip install` without -e")

        repository = Path(self.root).resolve().parents[2]
        prefix = os.environ.get("DKC_LIBRARY")
        library = Path(prefix, "lib/libdkc.so.0").resolve(strict=True) if prefix else compile_library(repository)
        self.scratch = tempfile.TemporaryDirectory()
        declarations = Path(self.scratch.name, "_header.py")
        write_declarations(repository / "tools/clients/c/include/dkc.h", declarations)
        build_data["force_include"] |= {str(library): "dkc/libdkc.so", str(declarations): "dkc/_header.py"}
        build_data["extra_metadata"] |= {str(path): path.name for path in repository.glob("LICENSE-*")}
        build_data["pure_python"] = False
        build_data["tag"] = "py3-none-" + re.sub(r"[-.]", "_", sysconfig.get_platform())

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Removes the generated files."""
        self.scratch.cleanup()


def compile_library(repository: Path) -> Path:
    """Compiles libdkc, and returns the path of the shared library."""
    if not shutil.which("cargo"):
        raise RuntimeError("cargo is needed to compile libdkc: install Rust (https://rustup.rs), or set DKC_LIBRARY")
    command = ["cargo", "build", "--locked", "--profile=clib", "--package=libdkc"]
    command.append("--message-format=json-render-diagnostics")
    messages = subprocess.run(command, cwd=repository, stdout=subprocess.PIPE, check=True).stdout.splitlines()
    files = (Path(name) for message in messages for name in json.loads(message).get("filenames", []))
    return next(file for file in files if file.name == "libdkc_c.so")


def write_declarations(header: Path, module: Path) -> None:
    """Writes a module with the header's declarations, so that an import need not parse C."""
    text = re.sub(r"#ifdef __cplusplus.*?#endif", "", header.read_text(encoding="utf-8"), flags=re.DOTALL)
    ffi = cffi.FFI()
    ffi.cdef(re.sub(r"^#.*", "", text, flags=re.MULTILINE))
    ffi.set_source("dkc._header", None)
    ffi.emit_python_code(str(module))
