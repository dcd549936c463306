"""The jobs of redelivery.py for the Python client and for redis-py. Arguments: `python` or `redis`, and a namespace."""

import contextlib
import random
import sys
from typing import Any

from cluster import PLAIN

import dkc


def with_python(namespace: str) -> None:
    usage = PLAIN.client().namespace(namespace)
    for event, second, customer, units in map(str.split, sys.stdin):
        with contextlib.suppress(dkc.OutOfBounds):
            if event == "-":
                usage.at(int(second)).increment(customer, int(units))
            else:
                usage.at(int(second)).increment_once(customer, int(units), id=event)
        print("done", flush=True)


def with_redis(namespace: str) -> None:
    import redis

    server: Any = redis.Redis.from_url(f"redis://{random.choice(PLAIN.endpoints.split(','))}")
    for event, second, customer, units in map(str.split, sys.stdin):
        try:
            if event == "-":
                server.zincrby(namespace, units, customer)
            else:
                server.execute_command("DKC.INCR", customer, units, "ID", event, "IN", namespace, "AT", second)
        except redis.RedisError as error:
            if "would leave its bounds" not in str(error):
                sys.exit(f"the Redis job ends: {error}")
        print("done", flush=True)


if __name__ == "__main__":
    {"python": with_python, "redis": with_redis}[sys.argv[1]](sys.argv[2])
