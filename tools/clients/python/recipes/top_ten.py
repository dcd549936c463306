"""Counts plays, and prints the top ten of the week that contains a date. Each line of the input: id, date, song."""

import csv
import sys
from datetime import date, datetime, timedelta

import dkc

AGE_MAX = timedelta(days=7)
ID_TTL = timedelta(days=16)  # It also covers a date at the end of the present week, and any time zone.

with dkc.Client() as client:
    plays = client.create_namespace("plays", every="week", zone="America/New_York", keep=52, exist_ok=True)
    for event, day, song in csv.reader(sys.stdin):
        played = date.fromisoformat(day)
        if datetime.now().date() - played > AGE_MAX:
            print(event, "too old")
        else:  # If its week has not begun, the job fails: run it again later.
            plays.at(played).increment_once(song, id=event, id_ttl=ID_TTL)
    for position, (song, count) in enumerate(plays.at(date.fromisoformat(sys.argv[1])).top(10), 1):
        print(f"{position}. {song}: {count}")
