"""Counts plays, and prints the top ten of the week that contains a date. Each line of the input: id, date, song."""

import csv
import sys
from datetime import date

import dkc

with dkc.Client() as client:
    plays = client.create_namespace("plays", every="week", zone="America/New_York", keep=52, exist_ok=True)
    for event, day, song in csv.reader(sys.stdin):
        plays.at(date.fromisoformat(day)).increment_once(song, id=event)
    for position, (song, count) in enumerate(plays.at(date.fromisoformat(sys.argv[1])).top(10), 1):
        print(f"{position}. {song}: {count}")
