"""The asyncio client."""

import asyncio
import gc
import inspect
import math
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from cluster import PATIENCE, PLAIN, wait_until

import dkc
import dkc._event_loop
import dkc.aio
from dkc._event_loop import GATHER_FROM_CALLS


def test_it_has_the_methods_of_the_blocking_client() -> None:
    def methods(cls: type) -> dict[str, object]:
        members = inspect.getmembers(cls, inspect.isfunction)
        return {name: inspect.signature(method) for name, method in members if not name.startswith("_")}

    blocking, aio = methods(dkc.Client), methods(dkc.aio.Client)
    aio["close"] = aio.pop("aclose")
    renamed = str(sorted(aio.items())).replace("dkc.aio.", "dkc._client.").replace("AsyncIterator", "Iterator")
    assert renamed == str(sorted(blocking.items()))
    assert inspect.signature(dkc.aio.Client) == inspect.signature(dkc.Client)


def test_each_method_works(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client() as client:
            await client.create_namespace(key, maximum=9)
            names = client.namespace(key)
            assert await names.increment_many({"a": 2, "b": 1}) == {"a": 2, "b": 1}
            assert await names.trending(1, last=600) == [dkc.Trend("a", 2, 0)]
            with pytest.raises(dkc.OutOfBounds):
                await names.increment("a", 8)
            assert await names.increment_capped("a", 8, maximum=5) == dkc.Capped(5, 3)
            assert await names.top(1) == [("a", 5)]
            assert (await names.set("b", 7, ttl=600), await names.expire("b", None)) == (1, True)
            assert (await names.ttl("b"), await names.get("b")) == (math.inf, 7)
            assert (await names.delete("a"), await names.get_many(["a", "b"])) == (5, {"a": None, "b": 7})
            assert await names.delete_many(["b"]) == {"b": 7}
            with PLAIN.paused(), pytest.raises(dkc.Unknown) as unknown:
                await names.increment("b", timeout=0.3)
            fate, _ = await client.resolve(unknown.value.request_id or "")
            assert await names.get("b") == {dkc.Fate.APPLIED: 1, dkc.Fate.NOT_APPLIED: None}[fate]

    asyncio.run(main())


@pytest.mark.parametrize("requests_max", [1024, 64])
def test_1000_tasks_share_a_client(key: str, requests_max: int) -> None:
    async def main() -> None:
        async with PLAIN.aio_client(requests_max) as client:

            async def count() -> list[int]:
                return [await client.increment(key) for _ in range(3)]

            counts = await asyncio.gather(*(count() for _ in range(1000)))
            assert sorted(count for three in counts for count in three) == list(range(1, 3001))

    asyncio.run(main())


def test_a_call_is_gathered_only_beside_many_others(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client() as client:
            await client.increment(key)
            multiplexer = client._driver._multiplexer
            assert multiplexer is not None
            with PLAIN.paused():
                increments = (client.increment(key) for _ in range(GATHER_FROM_CALLS + 2))
                calls = asyncio.gather(*increments, return_exceptions=True)
                await asyncio.sleep(0)
                # A write that is cancelled shows whether it was sent: only then is its outcome unknown.
                for tag in list(multiplexer._futures):
                    multiplexer._handle.cancel(tag)
                expected = [dkc.Unknown] * GATHER_FROM_CALLS + [dkc.Unreachable] * 2
                assert [type(error) for error in await calls] == expected

    asyncio.run(main())


def test_a_few_calls_count_while_another_handler_blocks_the_loop(client: dkc.Client, key: str) -> None:
    async def block() -> None:
        wait_until(lambda: client.get(key) == 1 + 5)

    async def main() -> None:
        async with PLAIN.aio_client() as tasks:
            await tasks.increment(key)
            await asyncio.gather(*(tasks.increment(key) for _ in range(5)), block())

    asyncio.run(main())


def test_aclose_sends_the_gathered_calls(key: str) -> None:
    async def main() -> None:
        client = PLAIN.aio_client()
        await client.increment(key)
        count = GATHER_FROM_CALLS + 2
        with PLAIN.paused():
            calls = asyncio.gather(*(client.increment(key) for _ in range(count)), return_exceptions=True)
            await asyncio.sleep(0)
            await client.aclose()
            assert [type(error) for error in await calls] == [dkc.Unknown] * count

    asyncio.run(main())


def test_cancelled_tasks_leave_the_client_usable(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client(requests_max=2) as client:
            await client.increment(key)
            with PLAIN.paused():
                tasks = [asyncio.create_task(client.increment(key)) for _ in range(6)]
                with pytest.raises(dkc.Unreachable, match="not sent"):
                    await asyncio.create_task(client.increment(key, timeout=0.05))
                # The first two are in flight, and the others wait for room.
                for cancelled in (0, 2, 4):
                    tasks[cancelled].cancel()
                await asyncio.wait(tasks[::2])
            await asyncio.gather(*tasks[1::2])
            assert await client.increment(key) in (5, 6)

    asyncio.run(main())


def test_ctrl_c_during_a_delivery_loses_no_result(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    client = PLAIN.aio_client()
    with closing(asyncio.new_event_loop()) as loop:
        task = loop.create_task(client.increment(key))
        monkeypatch.setattr(dkc._event_loop, "finish", interrupt)
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(task)
        assert loop.run_until_complete(asyncio.wait_for(task, PATIENCE)) == 1
        loop.run_until_complete(client.aclose())


def test_aclose_ends_the_calls_that_wait(key: str) -> None:
    async def main() -> None:
        client = PLAIN.aio_client(requests_max=1)
        await client.increment(key)
        with PLAIN.paused():
            calls = asyncio.gather(*(client.increment(key) for _ in range(3)), return_exceptions=True)
            await asyncio.sleep(0)
            await client.aclose()
            assert [type(error) for error in await calls] == [dkc.Unknown, dkc.Error, dkc.Error]
        with pytest.raises(dkc.Error, match="closed"):
            await client.get(key)

    asyncio.run(main())


def test_a_client_serves_one_loop_after_another_but_not_two_at_once(key: str) -> None:
    client = PLAIN.aio_client()
    assert [asyncio.run(client.increment(key)) for _ in range(2)] == [1, 2]

    async def main() -> None:
        async with client:
            await client.increment(key)
            with pytest.raises(RuntimeError, match="another event loop"):
                await asyncio.to_thread(asyncio.run, client.increment(key))
            assert await client.get(key) == 3

    asyncio.run(main())


def test_two_loops_that_start_together_get_results_or_a_clear_error(key: str) -> None:
    client, barrier = PLAIN.aio_client(), threading.Barrier(2, timeout=PATIENCE)

    async def count() -> int:
        barrier.wait()
        return await asyncio.wait_for(client.increment(key), PATIENCE)

    interval, counts = sys.getswitchinterval(), []
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(2) as pool:
            for _ in range(200):
                for future in [pool.submit(asyncio.run, count()) for _ in range(2)]:
                    if "another event loop" not in str(future.exception()):
                        counts.append(future.result())
    finally:
        sys.setswitchinterval(interval)
    assert len(counts) >= 200
    assert sorted(counts) == list(range(1, len(counts) + 1))
    assert asyncio.run(client.get(key)) == len(counts)


def test_a_call_that_is_cancelled_as_it_gets_room_stays_cancelled(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client(requests_max=1) as client:
            await client.increment(key)
            for round_number in range(200):
                first, queued = (asyncio.create_task(client.increment(key)) for _ in range(2))
                await first
                for _ in range(round_number % 5):
                    await asyncio.sleep(0)
                was_running = queued.cancel()
                await asyncio.wait([queued])
                assert queued.cancelled() == was_running

    asyncio.run(main())


def test_an_invalid_argument_of_a_queued_call_fails_only_that_call(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client(requests_max=1) as client:
            calls = client.increment(key), client.increment(key), client.top(2**32 + 1), client.increment(key)
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(result) for result in results] == [int, int, OverflowError, int]

    asyncio.run(main())


def test_dropped_clients_leave_no_descriptor(key: str) -> None:
    def descriptors() -> int:
        gc.collect()
        return len(list(Path("/proc/self/fd").iterdir()))

    async def main() -> None:
        before = descriptors()
        for number in range(50):
            assert await PLAIN.aio_client().increment(key) == number + 1
        # The loop lets go of the last client within a few iterations.
        for _ in range(5):
            await asyncio.sleep(0)
        assert descriptors() <= before

    asyncio.run(main())
