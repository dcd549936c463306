"""Notices when a customer reaches 80 % of its limit. Each line of the input: id, time with UTC offset, units."""

import csv
import sys
from datetime import datetime

import dkc

LIMIT = 700  # From your own records, or from `lookup`, whose limit includes top-ups.
THRESHOLD = LIMIT * 80 // 100

with dkc.Client() as client:
    watched = client.create_namespace("watched", every="month", maximum=LIMIT, metered=True, exist_ok=True)
    for event, time, units in csv.reader(sys.stdin):
        total, is_new = watched.at(datetime.fromisoformat(time)).settle("acme", int(units), id=event)
        if is_new and total - int(units) < THRESHOLD <= total:
            print(f"{event} has taken acme to {total} of {LIMIT}")
