"""Metered namespaces. requests.txt has the rules for single calls."""

import asyncio
import pickle
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone

import pytest
from cluster import PLAIN

import dkc
from dkc import Event

HOUR = timedelta(hours=1)


@pytest.fixture
def month(client: dkc.Client, key: str) -> Iterator[dkc.Namespace]:
    """The current month of the namespace `key`. The limits are 100 for a, 10 for a/x, and 50 for other groups."""
    tokens = client.create_namespace(key, every="month", maximum=50, metered=True)
    client.namespace(f"{key}:limits").set("a", 100)
    client.namespace(f"{key}:limits").set("a/x", 10)
    yield tokens.at(time.time())
    client.drop_namespace(key)


def refusals(partial: dkc.Partial) -> dict[object, tuple[str, int | None, int]]:
    refused = {row: error for row, error in partial.errors.items() if isinstance(error, dkc.OutOfBounds)}
    return {row: (error.key, error.maximum, error.held) for row, error in refused.items()}


def test_a_namespace_lives_in_one_shard_or_is_metered(client: dkc.Client, key: str) -> None:
    with pytest.raises(dkc.Refused, match="one shard"):
        client.create_namespace(key, one_shard=True, metered=True)
    client.create_namespace(key, one_shard=True)
    client.create_namespace(f"{key}-spread")
    assert [client.namespaces()[name].one_shard for name in (key, f"{key}-spread")] == [True, False]


@pytest.mark.usefixtures("month")
def test_the_settings_have_the_role(client: dkc.Client, key: str) -> None:
    client.create_namespace(f"{key}-plain")
    roles = {name.removeprefix(key): one.role for name, one in client.namespaces().items() if name.startswith(key)}
    assert roles == {"": "metered", ":limits": "limits", ":topups": "topups", "-plain": None}


def test_a_hold_remembers_its_keys_its_id_and_its_time(month: dkc.Namespace) -> None:
    earlier = month.at(datetime.now(timezone.utc).replace(day=1) - timedelta(days=1))
    also = ["a/x"]
    hold = earlier.hold("a", 9, also=also, id="1", ttl=HOUR, maximum=80)
    also.clear()
    assert (bool(hold), hold.reserved) == (True, (0, 9, "held"))
    with pytest.raises(dkc.OutOfBounds, match=r"^a/x: ") as raised:
        earlier.hold("a", 2, also=["a/y", "a/x"], id="2", ttl=HOUR)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.key, error.maximum, error.held) == ("a/x", 10, 9)

    assert [hold.settle(4), hold.settle(4)] == [(4, True), (4, False)]
    assert (earlier.lookup("a/x", id="1"), month.lookup("a/x", id="1")) == ((4, 0, "counted"), (0, 0, "unknown"))
    assert not earlier.hold("a", 9, also=["a/x"], id="1", ttl=HOUR)

    hold = earlier.hold("a", 6, also=["a/x"], id="3", ttl=HOUR)
    assert [hold.release(), hold.release(), earlier.holds("a/x")] == [True, False, []]


def test_a_lookup_has_the_limit_and_still_unpacks_into_three_values(month: dkc.Namespace) -> None:
    found = month.lookup_many([("a", None), ("a/y", None)])
    assert [(*one, one.limit) for one in pickle.loads(pickle.dumps(found))] == [
        (0, 0, "unknown", 100),
        (0, 0, "unknown", None),
    ]
    assert repr(found[0]) == "Lookup(value=0, held=0, state='unknown', limit=100)"


def test_a_handle_releases_all_holds_of_its_call(month: dkc.Namespace) -> None:
    month.reserve_many([Event("a", 2, "1", ["a/x"]), Event("a", 5, "2", ["a/x"])], ttl=HOUR)
    kept, released = month.holds("a/x")
    assert ({kept.amount, released.amount}, kept.deadline > datetime.now(timezone.utc)) == ({2, 5}, True)
    assert [month.release("a/x", handle=released.handle) for _ in range(2)] == [True, False]
    assert (month.holds("a"), month.usage("a/")) == ([kept], [dkc.Usage("a/x", 0, kept.amount, 10)])


def test_each_call_of_a_batch_names_its_key_without_room(month: dkc.Namespace) -> None:
    events = [Event("a", 7, "1", ["a/x"]), Event("b", 51, "2"), Event("a", 4, "3", ["a/y", b"a/x"])]
    with pytest.raises(dkc.Partial) as raised:
        month.reserve_many(events, ttl=HOUR)
    assert refusals(raised.value) == {1: ("b", 50, 0), 2: ("a/x", 10, 7)}
    assert month.release_many([("b", "2"), ("a", "1", ["a/x"])]) == [False, True]

    with pytest.raises(dkc.Partial) as raised:
        month.increment_events(events)
    assert (raised.value.counts, refusals(raised.value)) == ({0: (7, True)}, {1: ("b", 50, 0), 2: ("a/x", 10, 0)})
    assert month.settle_many([Event("a", 20, "4", ["a/x"])]) == [(27, True)]

    with pytest.raises(dkc.Partial) as raised:
        month.increment_many({"a": 74, "b": 51, "c": 1})
    assert refusals(raised.value) == {"a": ("a", 100, 0), "b": ("b", 50, 0)}
    for write in (month.increment, month.set):
        with pytest.raises(dkc.OutOfBounds) as refused:
            write("a", 101)
        assert (refused.value.key, refused.value.maximum) == ("a", 100)


def test_a_call_that_omits_a_key_is_refused_with_its_code_and_advice(month: dkc.Namespace) -> None:
    month.hold("a", 9, also=["a/x"], id="held", ttl=HOUR)
    calls: list[tuple[dkc.Code, str, Callable[[], object]]] = [
        (dkc.Code.OMITS_GROUP, "link both keys", lambda: month.increment("a/x")),
        (dkc.Code.OMITS_GROUP, "link both keys", lambda: month.increment_capped("a/x", 1, maximum=5)),
        (dkc.Code.OMITS_GROUP, "link both keys", lambda: month.set("a/x", 1)),
        (dkc.Code.OMITS_GROUP, "link both keys", lambda: month.increment_once("a/x", id="1")),
        (dkc.Code.OMITS_GROUP, "link both keys", lambda: month.hold("a/x", 1, id="1", ttl=HOUR)),
        (dkc.Code.OMITS_HELD_KEY, "repeat all keys", lambda: month.settle("a", 1, id="held")),
        (dkc.Code.OMITS_HELD_KEY, "repeat all keys", lambda: month.release("a", id="held")),
    ]
    for code, advice, call in calls:
        with pytest.raises(dkc.Refused, match=advice) as refused:
            call()
        assert refused.value.code is code

    with pytest.raises(dkc.Partial) as raised:
        month.increment_events([Event("b", 1, "2"), Event("a/x", 1, "2"), Event("a", 1, "held")])
    codes = {row: error.code for row, error in raised.value.errors.items() if isinstance(error, dkc.Refused)}
    assert (raised.value.counts, codes) == ({0: (1, True)}, {1: dkc.Code.OMITS_GROUP, 2: dkc.Code.OMITS_HELD_KEY})
    assert month.usage("a") == [("a/x", 0, 9, 10), ("a", 0, 9, 100)]


def test_a_listing_of_groups_continues_after_pages_without_any(month: dkc.Namespace) -> None:
    numbers = [str(number) for number in range(100)]
    month.increment_events(Event(number, 1, "1", [f"{number}/x"]) for number in numbers)
    month.delete_many(numbers)
    month.increment("a", 5)
    assert list(month.items(groups=True)) == [("a", 5)]
    # The only group is in one shard, which may be listed first.
    for group in "bcdefgh":
        month.increment(group)
        assert dict(month.items(groups=True)) == {"a": 5, group: 1}
        month.delete(group)


def test_invalid_arguments_change_nothing(client: dkc.Client, key: str, month: dkc.Namespace) -> None:
    many = [Event("a", 0, str(number)) for number in range(20_000)]
    calls: list[tuple[type[Exception], str, Callable[[], object]]] = [
        (TypeError, "list of keys", lambda: month.increment_once("a", id="1", also="a/x")),
        (TypeError, "list of keys", lambda: month.hold("a", 1, id="1", ttl=HOUR, also="a/x")),
        (ValueError, "escape", lambda: month.correct("a/x", 1, id="1", also=["a/y"])),
        (ValueError, "position 1", lambda: month.settle_many([Event("a", 1, "1"), Event("a", 1, "2", ["b"])])),
        (dkc.Refused, "at most", lambda: month.settle_many([Event("a", 1, "1"), *many, Event("a", 1, "2", ["b"])])),
        (dkc.Refused, "metered", lambda: client.increment_once(key, id="1", also=[f"{key}/x"])),
        (TypeError, "either", lambda: month.release("a")),
        (TypeError, "either", lambda: month.release("a", id="1", handle="3fa91c07be52")),
        (TypeError, "either", lambda: month.release("a", also=["a/x"], handle="3fa91c07be52")),
        (ValueError, "12 hexadecimal", lambda: month.release("a", handle="3fa")),
        (ValueError, "negative", lambda: month.usage(above=-1)),
        (ValueError, "all periods", lambda: month.erase("a")),
    ]
    for error, text, call in calls:
        with pytest.raises(error, match=text):
            call()
    assert (month.usage(), client.get(key)) == ([("a", 0, 0, 100), ("a/x", 0, 0, 10)], None)


def test_each_method_works_with_asyncio(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client() as client:
            tokens = await client.create_namespace(key, every="month", maximum=dkc.UNLIMITED, metered=True)
            month, also = tokens.at(time.time()), ["a/x"]
            await client.namespace(f"{key}:limits").set("a/x", 10)
            await client.namespace(f"{key}:topups").at(time.time()).increment_once("a/x", 5, id="pay")

            hold = await month.hold("a", 15, also=also, id="1", ttl=HOUR)
            with pytest.raises(dkc.OutOfBounds) as raised:
                await month.increment_once("a", also=also, id="2")
            assert (bool(hold), raised.value.key, raised.value.maximum) == (True, "a/x", 15)
            assert await hold.settle(12) == (12, True)
            assert not await month.hold("a", 15, also=also, id="1", ttl=HOUR)
            assert await (await month.hold("a", 3, also=also, id="3", ttl=HOUR)).release()

            await month.reserve("a", 3, also=also, id="4", ttl=HOUR)
            assert await month.usage(above=100) == [("a/x", 12, 3, 15)]
            (listed,) = await month.holds("a")
            assert await month.release("a", handle=listed.handle)
            assert await month.correct("a", -2, also=also, id="ticket") == (10, True)
            found = await month.lookup("a/x")
            assert (found, found.limit) == ((10, 0, "unknown"), 15)
            assert [row async for row in month.items(groups=True)] == [("a", 10)]
            assert await month.usage(groups=True) == [("a", 10, 0, None)]
            assert [await tokens.erase("a"), await tokens.erase("a")] == [4, 0]
            await client.drop_namespace(key)

    asyncio.run(main())
