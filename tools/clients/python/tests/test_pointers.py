"""A request keeps alive all memory that it passes to the library, and no call reaches a freed client."""

import asyncio
import weakref
from array import array

import pytest
from cluster import PLAIN

import dkc
import dkc._native
from dkc._events import with_events
from dkc._native import ffi, lib
from dkc._operations import Scope, pin_period


def test_a_request_and_its_probe_own_the_name_of_the_namespace() -> None:
    scope = Scope(1).named("paid")
    name = weakref.ref(scope.namespace)
    request = with_events(scope.request(lib.dkc_increment_once, None), [b"key"], array("q", [1]), [b"id"], None)
    del scope
    assert name() is not None

    probe = next(pin_period(request))
    del request
    assert name() is not None
    assert ffi.string(probe.options.namespace_name) == b"paid"

    del probe
    assert name() is None


def test_changes_that_wait_for_room_reach_only_their_namespace(key: str) -> None:
    # Both names have the same length, so one would reuse the memory of the other.
    paid, trial = key + "1", key + "2"

    async def main() -> None:
        async with PLAIN.aio_client(requests_max=1) as client:

            async def read() -> int | None:
                return await client.namespace(paid).get("k")

            await client.create_namespace(trial)
            await (await client.create_namespace(paid)).increment("k")
            await asyncio.gather(read(), client.set_namespace(trial, maximum=5), read())
            await asyncio.gather(read(), client.clear_namespace(trial), read())
            await asyncio.gather(read(), client.drop_namespace(trial), read())

            namespaces = await client.namespaces()
            assert trial not in namespaces
            assert (namespaces[paid].maximum, await read()) == (None, 1)

    asyncio.run(main())


def test_a_client_can_be_closed_after_the_finalizer_of_its_handle(key: str) -> None:
    # The finalizers of a garbage cycle run in any order.
    client = PLAIN.aio_client()
    assert asyncio.run(client.increment(key)) == 1
    client._driver._handle.__del__()
    asyncio.run(client.aclose())
    with pytest.raises(dkc.Error, match="closed"):
        asyncio.run(client.get(key))


def test_a_finalizer_that_closes_the_client_frees_no_result_that_is_being_read(
    key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        client = PLAIN.aio_client()
        assert await client.increment(key, 7) == 7
        copy_result = dkc._native.copy_result
        copied = []

        def close_and_copy(result: dkc._native.CData) -> dkc._native.Reply:
            monkeypatch.undo()
            client._driver.close()
            copied.append(copy_result(result))
            return copied[0]

        monkeypatch.setattr(dkc._native, "copy_result", close_and_copy)
        with pytest.raises(dkc.Unknown):
            await client.increment(key, 1)
        assert list(copied[0].counts) == [8]
        assert client._driver._handle._client is None, "the client is freed after the call"

    asyncio.run(main())
