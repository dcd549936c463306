"""Counts exactly once with a list of nodes, as the README shows. After an error it goes on to the next node."""

from __future__ import annotations

import itertools
import sys
import time

import redis

addresses = [address.split(":") for address in sys.argv[1].split(",")]
nodes = itertools.cycle([redis.Redis(host, int(port), socket_timeout=3, retry=None) for host, port in addresses])
node, session, number = next(nodes), None, 0


def count(key: str, delta: int = 1) -> object:
    """Returns the new count."""
    global node, session, number
    number += 1
    while True:
        try:
            session = session or node.execute_command("DKC.SESSION")
            return node.execute_command("INCRBY", key, delta, "IDMP", session, number)
        except redis.RedisError as error:
            if isinstance(error, redis.ResponseError) and not str(error).startswith("UNAVAILABLE"):
                raise
            node = next(nodes)
            time.sleep(0.1)


for line in sys.stdin:
    print(count(line.strip()), flush=True)
