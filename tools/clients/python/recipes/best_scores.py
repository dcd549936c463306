"""Keeps the best score of each player. Each line of the input: player, score."""

import csv
import sys

import dkc

with dkc.Client() as client:
    best = client.create_namespace("best-scores", exist_ok=True)
    for player, score in csv.reader(sys.stdin):
        best.increment_capped(player, 0, minimum=int(score))
    print(best.top())
