"""Runs the examples of the READMEs as they stand there. The comment after a `print` is its output."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import PATIENCE

PACKAGE = Path(__file__).resolve().parents[1]


@pytest.mark.parametrize(("folder", "runs"), [(PACKAGE, 1), (PACKAGE.parents[2], 2)], ids=["package", "repository"])
def test_the_examples_print_what_they_say(folder: Path, runs: int, tmp_path: Path) -> None:
    blocks = re.findall(r"```python\n(.*?)```", (folder / "README.md").read_text(), re.DOTALL)
    examples = [block for block in blocks if "import dkc" in block]
    assert examples
    for example in examples * runs:
        output = subprocess.check_output([sys.executable, "-c", example], cwd=tmp_path, text=True, timeout=PATIENCE)
        assert output.splitlines() == re.findall(r"print\(.*  # (.*)", example)
