"""The blocking client under gevent and eventlet."""

import subprocess
import sys
from pathlib import Path

import pytest
from cluster import PATIENCE, PLAIN


@pytest.mark.parametrize("threading", ["patched", "unpatched"])
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_greenlets_share_a_client(library: str, threading: str, key: str) -> None:
    try:
        command = [sys.executable, str(Path(__file__).with_name("green.py")), library, threading, key]
        subprocess.run(command, check=True, timeout=PATIENCE)
    finally:
        PLAIN.control("resume")
