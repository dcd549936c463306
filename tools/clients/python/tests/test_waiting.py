"""Calls that wait let the others pass. Here they wait for a period that has not begun."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE, PLAIN, in_flight, wait_until

import dkc
from dkc._native import LAST_CHANCE_SECONDS, PAUSE_SECONDS_MAX, Request, lib

# These fill the session's window. The client opens the next session only after it has seen that a write waits.
BATCHES = 12
MISSING = [f"missing-{number}" for number in range(lib.DKC_BATCH_KEYS_MAX)]


def test_tasks_that_would_wait_let_others_pass(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client(requests_max=2) as client:
            seconds = await client.create_namespace(key, every=10, keep=1)
            await seconds.get("a")
            early = seconds.at(time.time() + PATIENCE * 0.9)
            calls = [asyncio.create_task(early.increment("a"))]
            await asyncio.sleep(0)
            for _ in range(BATCHES):
                await client.delete_many(MISSING)

            calls += [asyncio.create_task(early.increment("a")) for _ in range(20)]
            await asyncio.sleep(0)
            assert await client.increment(key) == 1
            assert not any(call.done() for call in calls)
        assert all(isinstance(error, dkc.Error) for error in await asyncio.gather(*calls, return_exceptions=True))

    asyncio.run(main())


def test_threads_that_would_wait_let_others_pass(key: str) -> None:
    with ThreadPoolExecutor(4) as pool, PLAIN.client(requests_max=2) as client:
        seconds = client.create_namespace(key, every=10, keep=1)
        seconds.get("a")
        early = seconds.at(time.time() + PATIENCE * 0.9)
        calls = [pool.submit(early.increment, "a")]
        wait_until(lambda: in_flight(client) == 1)
        for _ in range(BATCHES):
            client.delete_many(MISSING)

        calls += [pool.submit(early.increment, "a") for _ in range(3)]
        wait_until(lambda: len(client._driver._multiplexer._calls) == len(calls))
        assert client.increment(key) == 1
        assert not any(call.done() for call in calls)
    assert all(isinstance(call.exception(), dkc.Error) for call in calls)


def test_pauses_grow_and_end_shortly_before_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    request = Request(lib.dkc_get, (), None, None, timeout=15)
    pauses: list[float] = []
    monkeypatch.setattr(time, "monotonic", lambda: sum(pauses))
    while (pause := request.pause(deadline=15)) > 1e-9:
        pauses.append(pause)
    assert pauses[0] < pauses[1] < max(pauses) == PAUSE_SECONDS_MAX
    assert sum(pauses) == pytest.approx(15 - LAST_CHANCE_SECONDS)
