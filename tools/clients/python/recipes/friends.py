"""Ranks a player's friends, among themselves and among all players. Equal scores share a rank."""

import sys

import dkc

with dkc.Client() as client:
    best = client.namespace("best-scores")
    scores = {friend: score for friend, score in best.get_many(sys.argv[1:]).items() if score is not None}
    for friend, score in sorted(scores.items(), key=lambda row: -row[1]):
        among_friends = 1 + sum(other > score for other in scores.values())
        overall = 1 + best.count_keys(minimum=score + 1)
        print(f"{among_friends}. {friend}: {score} (overall {overall})")
