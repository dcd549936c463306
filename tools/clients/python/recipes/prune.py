"""Erases the keys of days and cycles that began before a date. Arguments: the namespace, and the date."""

import re
import sys
from datetime import date, timedelta

import dkc

name, first_kept = sys.argv[1], date.fromisoformat(sys.argv[2])
with dkc.Client() as client:
    listed = counters = client.namespace(name)
    if client.namespaces()[name].every:  # A listing covers one period.
        listed = counters.at(first_kept - timedelta(days=1))
    for key in sorted(dict(listed.items())):
        dated = re.fullmatch(r".*/(?:day|cycle):(\d{4}-\d\d-\d\d)", key)
        if dated and date.fromisoformat(dated[1]) < first_kept:
            counters.erase(key)
            print("erased", key)
