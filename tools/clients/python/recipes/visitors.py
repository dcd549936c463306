"""Counts today's unique visitors to each page. Each line of the input: page, visitor."""

import csv
import sys
import time

import dkc

with dkc.Client() as client:
    today = client.create_namespace("visitors", every="day", keep=30, exist_ok=True).at(time.time())
    for page, visitor in csv.reader(sys.stdin):
        today.increment_once(page, id=visitor, id_ttl=2 * 86400)
    print(today.top())
