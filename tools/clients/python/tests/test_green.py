"""The blocking client under gevent and eventlet."""

import subprocess
import sys
from pathlib import Path

import pytest
from cluster import PATIENCE, PLAIN


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_greenlets_share_a_client(library: str, key: str) -> None:
    try:
        subprocess.run(
            [sys.executable, Path(__file__).with_name("green.py"), library, key], check=True, timeout=PATIENCE
        )
    finally:
        PLAIN.control("resume")
