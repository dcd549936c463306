"""Runs a recipe while its clock shows another time. Arguments: the Unix time, the recipe, and its arguments."""

import runpy
import sys
from datetime import datetime
from unittest.mock import patch

import dkc  # noqa: F401 - The client must get the real classes.

now = float(sys.argv[1])
del sys.argv[:2]
with patch("datetime.datetime", wraps=datetime) as clock, patch("time.time", return_value=now):
    clock.now = lambda zone=None: datetime.fromtimestamp(now, zone)
    runpy.run_path(sys.argv[0])
