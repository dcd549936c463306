"""The sum is exact although leaders are killed."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from cluster import PATIENCE, Cluster

KILLS = 2
# A step is one single increment, and a batch of the other keys.
KEYS = 25
STEPS = int(os.environ["DKC_TEST_INCREMENTS"]) // KEYS // KILLS


def count_and_kill(cluster: Cluster, keys: list[str], count: Callable[[threading.Event], None]) -> None:
    """Kills a leader during each run of `count`, which takes `STEPS` steps and sets the event after a tenth."""
    for _ in range(KILLS):
        under_way = threading.Event()
        with ThreadPoolExecutor() as pool:
            counting = pool.submit(count, under_way)
            assert under_way.wait(PATIENCE)
            cluster.control("kill-leader")
        cluster.control("restart")
        counting.result()
    with cluster.client() as reader:
        assert reader.get_many(keys) == dict.fromkeys(keys, KILLS * STEPS)


def test_threads(cluster: Cluster, key: str) -> None:
    keys = [f"{key}:{number}" for number in range(KEYS)]

    def count(under_way: threading.Event) -> None:
        def step(number: int) -> None:
            if number == STEPS // 10:
                under_way.set()
            single = keys[number % KEYS]
            client.increment(single)
            client.increment_many({other: 1 for other in keys if other != single})

        with ThreadPoolExecutor(32) as pool:
            list(pool.map(step, range(STEPS)))

    with cluster.client() as client:
        count_and_kill(cluster, keys, count)


def test_tasks(cluster: Cluster, key: str) -> None:
    keys = [f"{key}:{number}" for number in range(KEYS)]
    client = cluster.aio_client()

    async def count(under_way: threading.Event) -> None:
        numbers = iter(range(STEPS))

        async def steps() -> None:
            for number in numbers:
                if number == STEPS // 10:
                    under_way.set()
                single = keys[number % KEYS]
                await client.increment(single)
                await client.increment_many({other: 1 for other in keys if other != single})

        await asyncio.gather(*(steps() for _ in range(100)))

    count_and_kill(cluster, keys, lambda under_way: asyncio.run(count(under_way)))
    asyncio.run(client.aclose())
