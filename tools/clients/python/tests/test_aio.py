"""The asyncio client."""

import asyncio
import inspect
import math
from contextlib import closing

import pytest
from cluster import PATIENCE, PLAIN, wait_until

import dkc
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
    def interrupt(_: asyncio.Event) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    client = PLAIN.aio_client()
    with closing(asyncio.new_event_loop()) as loop:
        task = loop.create_task(client.increment(key))
        # A delivery sets an event before it sets the result.
        monkeypatch.setattr(asyncio.Event, "set", interrupt)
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
