"""Event ids and calendar periods. requests.txt has the rules for single events."""

import asyncio
from datetime import date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest
from cluster import PLAIN, TLS, wait_until

import dkc
from dkc import Event


def test_each_event_of_a_batch_has_its_own_outcome(client: dkc.Client, key: str) -> None:
    events = [
        Event(key, 8, "é"),
        Event(key, 8, "é".encode()),
        Event(key, 3, "b"),
        Event(key, 3, "b"),
        Event(key, 1, "b"),
    ]
    with pytest.raises(dkc.Partial) as raised:
        client.increment_events(events, maximum=10)
    assert raised.value.counts == {0: (8, True), 1: (8, False)}
    first, duplicate, changed = (vars(raised.value.errors[position]) for position in (2, 3, 4))
    assert (first["count"], first["maximum"]) == (8, 10)
    assert duplicate == {"code": dkc.Code.OUT_OF_BOUNDS, "key": key, "count": 8, "is_new": False}
    assert changed == {"code": dkc.Code.OTHER_CONTENT}
    assert client.increment_events([]) == []


def test_a_large_batch_is_checked_first_and_sent_in_several_requests(client: dkc.Client, key: str) -> None:
    events = [Event(key, 1, f"{number:256}") for number in range(4000)]
    for bad in (Event(key, 1, ""), Event(key, 1, "x" * 257), Event("", 1, "x")):
        with pytest.raises(dkc.Refused, match="must have 1 to"):
            client.increment_events([*events, bad])
    assert client.increment_events([*events, events[0]]) == [(n + 1, True) for n in range(4000)] + [(4000, False)]


def test_an_impossible_ttl_counts_nothing(client: dkc.Client, key: str) -> None:
    for seconds in (35 * 86400 + 1, float("inf")):
        with pytest.raises(dkc.Refused, match="35 days"):
            client.increment_once(key, id="a", id_ttl=seconds)
    with pytest.raises(ValueError, match="id_ttl"):
        client.increment_once(key, id="a", id_ttl=0)
    assert client.get(key) is None


def test_an_old_event_is_refused_once_its_id_is_forgotten(client: dkc.Client, key: str) -> None:
    day = client.create_namespace(key, every="month", keep=2).at(date.today() - timedelta(days=3))

    def is_refused() -> bool:
        try:
            day.increment_once("a", 5, id="x", id_ttl=1)
        except dkc.Refused as error:
            return error.code is dkc.Code.TOO_OLD
        return False

    wait_until(is_refused)
    assert day.get("a") == 5
    assert day.increment_once("a", 5, id="x", id_ttl=timedelta(days=9)) == (10, True)


def test_an_event_with_an_unknown_outcome_can_be_repeated(client: dkc.Client, key: str) -> None:
    client.increment_once(key, id="a")
    with PLAIN.paused(), pytest.raises(dkc.Unknown):
        client.increment_once(key, id="b", timeout=0.1)
    assert client.increment_once(key, id="b").value == 2


def test_asyncio_has_events_and_calendars(key: str) -> None:
    async def main() -> None:
        async with TLS.aio_client() as client:
            days = await client.create_namespace(key, every="day", zone="Asia/Kathmandu", keep=5)
            assert (await client.namespaces())[key] == dkc.Settings("day", 5, None, None, "Asia/Kathmandu")
            day = days.at(date.today() - timedelta(days=2))
            results = await asyncio.gather(*(day.increment_once("a", 5, id="x") for _ in range(64)))
            assert sorted(results) == [(5, False)] * 63 + [(5, True)]
            assert await day.increment_events([Event("a", 5, "x"), Event("a", 1, "y")]) == [(5, False), (6, True)]

    asyncio.run(main())


@pytest.mark.parametrize("zone", ["America/New_York", "Australia/Lord_Howe"])
def test_dates_and_the_starts_of_months_are_local(client: dkc.Client, key: str, zone: str) -> None:
    months = client.create_namespace(key, every="month", zone=zone, keep=14, maximum=5)
    firsts = [(date.today() - timedelta(days=2)).replace(day=1)]
    for _ in range(11):
        firsts.insert(0, (firsts[0] - timedelta(days=1)).replace(day=1))
    starts = [datetime.combine(first, time(), ZoneInfo(zone)) for first in firsts]
    months.at(firsts[-1]).increment("a", 5)
    with pytest.raises(dkc.OutOfBounds) as raised:
        months.at(starts[-1] - timedelta(seconds=1)).increment_once("a", 6, id="x")
    assert raised.value.resets_at == starts[-1]
    series = months.at(starts[-1]).series("a", periods=12)
    assert [start.isoformat() for start, _ in series] == [start.isoformat() for start in starts]
    assert [count for _, count in series] == [0] * 11 + [5]


def test_a_zone_needs_a_calendar_unit(client: dkc.Client, key: str) -> None:
    with pytest.raises(ValueError, match="zone requires"):
        client.create_namespace(key, every=timedelta(days=1), zone="Europe/Berlin")
    with pytest.raises(ValueError, match="every must be"):
        client.create_namespace(key, every="year")  # type: ignore[arg-type]


def test_a_namespace_has_an_id_ttl(client: dkc.Client, key: str) -> None:
    client.create_namespace(key, every="month", id_ttl=timedelta(days=90))
    client.create_namespace(key, every="month")
    assert client.namespaces()[key].id_ttl == timedelta(days=90)
    client.set_namespace(key, id_ttl=86400)
    assert client.namespaces()[key].id_ttl is None
