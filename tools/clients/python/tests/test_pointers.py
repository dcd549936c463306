"""A request keeps alive all memory that it passes to the library."""

import asyncio
import weakref
from array import array

from cluster import PLAIN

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
