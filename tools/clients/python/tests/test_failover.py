"""The sum is exact although leaders are killed."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE, PLAIN, Cluster

import dkc
from dkc._native import Reply, lib
from dkc._operations import Scope, increment_many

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


def test_a_missing_majority_is_not_a_refusal(client: dkc.Client, key: str) -> None:
    PLAIN.control("kill-majority")
    try:
        # Long enough for the last node to report the outage. The client has no session, so nothing can be in doubt.
        with pytest.raises(dkc.Unreachable):
            client.increment(key, timeout=8)
    finally:
        PLAIN.control("restart")
    assert client.get(key) is None


def test_each_key_of_a_batch_tells_an_outage_from_a_refusal() -> None:
    def error(status: int, *codes: int) -> dkc.Error:
        operation = increment_many(Scope(1).request(lib.dkc_increment, None), dict.fromkeys("abc", 1))
        next(operation)
        with pytest.raises(dkc.Error) as raised:
            operation.send(Reply(status, counts=[0] * 3, codes=bytes(codes)))
        return raised.value

    over, down = dkc.Code.OUT_OF_BOUNDS, dkc.Code.UNAVAILABLE
    assert isinstance(error(lib.DKC_REFUSED, over, over, over), dkc.OutOfBounds)
    outage = error(lib.DKC_UNREACHABLE, over, down, over)
    assert isinstance(outage, dkc.Unreachable)
    assert outage.code is down
    partial = error(lib.DKC_PARTIAL, 0, over, down)
    assert isinstance(partial, dkc.Partial)
    assert {key: type(error) for key, error in partial.errors.items()} == {"b": dkc.OutOfBounds, "c": dkc.Unreachable}
