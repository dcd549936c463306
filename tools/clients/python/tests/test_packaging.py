"""The package knows its version, and builds that could not work are refused."""

from collections.abc import Callable
from importlib import metadata
from pathlib import Path

import pytest
from hatchling.build import build_editable, build_sdist

import dkc


def test_the_version_is_that_of_the_installed_package() -> None:
    assert dkc.__version__ == metadata.version("distributed-key-counter")


@pytest.mark.parametrize(("build", "advice"), [(build_editable, "without -e"), (build_sdist, "--wheel")])
def test_only_a_wheel_is_built(
    build: Callable[[str], str], advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(Path(__file__).parents[1])
    with pytest.raises(RuntimeError, match=advice):
        build(str(tmp_path))
