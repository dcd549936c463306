"""Keeps each player's best score, and prints the players around one. Each line of the input: player, score."""

import csv
import sys

import dkc

with dkc.Client() as client:
    best = client.create_namespace("best-scores", one_shard=True, exist_ok=True)
    for player, score in csv.reader(sys.stdin):
        best.increment_capped(player, 0, minimum=int(score))

    for rank, player, points in best.around(sys.argv[1], 1):
        print(f"{rank}. {player}: {points}")
