"""Prints the CPU time, in nanoseconds, that a Python client needs for a number of requests.

`cargo xtask clients --bench` runs it. With a batch of 1, each request is one increment. Otherwise it is
`increment_many`, or a pipeline of redis-py without a transaction.
"""

import argparse
import asyncio
import time
from collections.abc import Callable

import redis

import dkc
import dkc.aio

KEYS = [f"bench:{number:010}" for number in range(1024)]


def measure(send: Callable[[int], object], requests: int) -> int:
    """Warms up, and then returns the CPU time of the requests."""
    for number in range(requests // 10 + 1):
        send(number)
    start = time.process_time_ns()
    for number in range(requests):
        send(number)
    return time.process_time_ns() - start


def blocking(endpoint: str, batch: int, requests: int) -> int:
    """Measures `dkc.Client`."""
    deltas = dict.fromkeys(KEYS[:batch], 1)
    with dkc.Client(endpoint) as client:
        if batch == 1:
            return measure(lambda number: client.increment(KEYS[number % len(KEYS)]), requests)
        return measure(lambda _: client.increment_many(deltas), requests)


async def asynchronous(endpoint: str, batch: int, requests: int) -> int:
    """Measures `dkc.aio.Client`."""
    deltas = dict.fromkeys(KEYS[:batch], 1)
    async with dkc.aio.Client(endpoint) as client:

        async def send(count: int) -> None:
            for number in range(count):
                await (client.increment(KEYS[number % len(KEYS)]) if batch == 1 else client.increment_many(deltas))

        await send(requests // 10 + 1)
        start = time.process_time_ns()
        await send(requests)
        return time.process_time_ns() - start


def redis_py(endpoint: str, batch: int, requests: int) -> int:
    """Measures redis-py."""
    keys = KEYS[:batch]
    with redis.Redis.from_url(f"redis://{endpoint}") as client:

        def pipeline(_: int) -> object:
            commands = client.pipeline(transaction=False)
            for key in keys:
                commands.incrby(key, 1)
            return commands.execute()

        if batch == 1:
            return measure(lambda number: client.incrby(KEYS[number % len(KEYS)], 1), requests)
        return measure(pipeline, requests)


def main() -> None:
    """Runs the client that the command line names."""
    clients: dict[str, Callable[[str, int, int], int]] = {
        "dkc": blocking,
        "dkc-asyncio": lambda *arguments: asyncio.run(asynchronous(*arguments)),
        "redis-py": redis_py,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=clients)
    parser.add_argument("endpoint", help="HOST:PORT")
    parser.add_argument("batch", type=int, help=f"keys in a request, up to {len(KEYS)}")
    parser.add_argument("requests", type=int)
    arguments = parser.parse_args()
    print(clients[arguments.client](arguments.endpoint, arguments.batch, arguments.requests))


if __name__ == "__main__":
    main()
