"""Holds and closed periods. requests.txt has the rules for single calls."""

import asyncio
import pickle
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from cluster import PATIENCE, PLAIN, TLS, wait_until

import dkc
from dkc import Event

HOUR = timedelta(hours=1)


def test_only_a_reserve_that_holds_is_true(client: dkc.Client, key: str) -> None:
    held = client.reserve(key, 600, id="a", ttl=HOUR)
    assert (bool(held), held) == (True, dkc.Reserved(value=0, held=600, state="held"))
    assert client.settle(key, 412, id="a") == dkc.Counted(value=412, is_new=True)
    late = client.reserve(key, 600, id="a", ttl=HOUR)
    assert (bool(late), late) == (False, (412, 0, "counted"))


def test_each_hold_of_a_batch_has_its_own_outcome(client: dkc.Client, key: str) -> None:
    events = [Event(key, 6, "a"), Event(key, 5, "b"), Event(key, 7, "a"), Event(key, 4, "c")]
    with pytest.raises(dkc.Partial) as raised:
        client.reserve_many(events, ttl=HOUR, maximum=10)
    assert raised.value.counts == {0: (0, 6, "held"), 3: (0, 10, "held")}
    too_much, changed = (vars(raised.value.errors[position]) for position in (1, 2))
    assert (too_much["count"], too_much["held"], too_much["maximum"]) == (0, 6, 10)
    assert changed == {"code": dkc.Code.OTHER_CONTENT}

    assert client.settle_many([Event(key, 20, "a")] * 2) == [(20, True), (20, False)]
    found = client.lookup_many([(key, "a"), (key, "b"), (key, b"c"), (key, None)])
    assert found == [(20, 4, state) for state in ("counted", "unknown", "held", "unknown")]
    assert client.release_many([(key, "a"), (key, "c"), (key, "c")]) == [False, True, False]


def test_a_refused_increment_tells_what_is_held(client: dkc.Client, key: str) -> None:
    client.reserve(key, 6, id="a", ttl=HOUR)
    for increment in (
        lambda: client.increment(key, 5, maximum=10),
        lambda: client.increment(key, 5, maximum=10, ttl=HOUR),
        lambda: client.increment_once(key, 5, id="b", maximum=10),
    ):
        with pytest.raises(dkc.OutOfBounds, match="held") as raised:
            increment()
        assert (raised.value.count, raised.value.held) == (0, 6)
    assert client.increment_capped(key, 5, maximum=10) == (4, 4)


def test_a_large_batch_is_checked_first_and_sent_in_several_requests(client: dkc.Client, key: str) -> None:
    events = [Event(key, 1, f"{number:256}") for number in range(4000)]
    with pytest.raises(ValueError, match="at least 1"):
        client.reserve_many([*events, Event(key, 0, "x")], ttl=HOUR)
    with pytest.raises(ValueError, match="at least 0"):
        client.settle_many([*events, Event(key, -1, "x")])
    assert client.lookup(key) == (0, 0, "unknown")

    assert client.reserve_many(events, ttl=HOUR) == [(0, number + 1, "held") for number in range(4000)]
    pairs = [(key, event.id) for event in events]
    assert client.lookup_many(pairs) == [(0, 4000, "held")] * 4000
    assert client.release_many(pairs) == [True] * 4000


def test_bad_arguments_hold_nothing(client: dkc.Client, key: str) -> None:
    with pytest.raises(ValueError, match="ttl"):
        client.reserve(key, 1, id="a", ttl=0)
    with pytest.raises(ValueError, match="TTL"):
        client.reserve(key, 1, id="a", ttl=None)  # type: ignore[arg-type]
    with pytest.raises(dkc.Refused, match="24 hours"):
        client.reserve(key, 1, id="a", ttl=float("inf"))
    with pytest.raises(dkc.Refused, match="an id must have"):
        client.lookup(key, id="")
    with pytest.raises(TypeError, match="pairs"):
        client.lookup_many(["ab"])  # type: ignore[list-item]
    assert client.lookup(key, id="a") == dkc.Lookup(value=0, held=0, state="unknown")


def test_a_hold_expires_and_its_settle_still_counts(client: dkc.Client, key: str) -> None:
    client.reserve(key, 5, id="a", ttl=0.001)
    wait_until(lambda: client.lookup(key, id="a") == (0, 0, "unknown"))
    assert client.settle(key, 3, id="a") == (3, True)


def test_a_reserve_with_an_unknown_outcome_can_be_repeated(client: dkc.Client, key: str) -> None:
    client.reserve(key, 1, id="a", ttl=HOUR)
    with PLAIN.paused(), pytest.raises(dkc.Unknown):
        client.reserve(key, 10, id="b", ttl=HOUR, timeout=0.1)
    assert client.reserve(key, 10, id="b", ttl=HOUR).held == 11


def test_threads_never_hold_more_than_the_quota(client: dkc.Client, key: str) -> None:
    def reserve(number: int) -> bool:
        try:
            return bool(client.reserve(key, 10, id=str(number), ttl=HOUR, maximum=205))
        except dkc.OutOfBounds:
            return False

    with ThreadPoolExecutor(16) as threads:
        assert sum(threads.map(reserve, range(64))) == 20
    assert client.lookup(key).held == 200


def test_a_date_closes_the_month_of_the_namespaces_zone(client: dkc.Client, key: str) -> None:
    zone = "America/New_York"
    months = client.create_namespace(key, every="month", zone=zone)
    first = (date.today() - timedelta(days=70)).replace(day=1)
    start = datetime(first.year, first.month, 1, tzinfo=ZoneInfo(zone))
    client.close_periods(key, through=first)
    assert client.namespaces()[key] == dkc.Settings("month", 12, None, None, zone, closed_through=start)

    with pytest.raises(dkc.PeriodClosed) as raised:
        months.at(start).increment_many({"a": 1, "b": 1})
    assert pickle.loads(pickle.dumps(raised.value)).code is dkc.Code.PERIOD_CLOSED
    assert months.at(first + timedelta(days=31)).increment("a") == 1

    client.reopen_period(key, at=first)
    assert (client.namespaces()[key].reopened, months.at(start).increment("a")) == (start, 1)


def test_a_closing_waits_for_live_holds_unless_it_is_forced(client: dkc.Client, key: str) -> None:
    then = date.today() - timedelta(days=70)
    month = client.create_namespace(key, every="month").at(then)
    assert all(month.reserve("a", 600, id=job, ttl=3600) for job in ("r1", "r2"))
    with pytest.raises(dkc.Refused, match="2 holds") as raised:
        client.close_periods(key, through=then, timeout=3)
    assert (raised.value.code, client.namespaces()[key].closed_through) == (dkc.Code.HOLDS_REMAIN, None)

    assert month.settle("a", 412, id="r1").value == 412
    client.close_periods(key, through=then, force=True)
    with pytest.raises(dkc.PeriodClosed):
        month.settle("a", 7, id="r2")


def test_a_namespace_without_periods_cannot_be_closed(client: dkc.Client, key: str) -> None:
    client.create_namespace(key)
    with pytest.raises(ValueError, match="no periods"):
        client.close_periods(key, through=date(2026, 1, 1))


def test_a_create_without_a_retention_accepts_the_existing_one(client: dkc.Client, key: str) -> None:
    client.create_namespace(key, every="month", keep=1)
    client.create_namespace(key, every="month")
    assert client.namespaces()[key].keep == 1
    with pytest.raises(dkc.Refused):
        client.create_namespace(key, every="month", keep=12)


def test_a_user_who_may_increment_can_meter_but_not_lower_or_close(key: str) -> None:
    with TLS.client() as admin:
        admin.create_namespace(key, every=3600, keep=5)
    token, then = TLS.create_user(key, "--may", "increment", "-n", key, "--home", key), time.time() - 7200
    with dkc.Client(TLS.endpoints, credentials=TLS.credentials, token=token, timeout=PATIENCE) as worker:
        hour = worker.namespace(key).at(then)
        assert all(hour.reserve_many([Event("a", 9, "x"), Event("a", 9, "y")], ttl=HOUR))
        assert (hour.settle("a", 7, id="x"), hour.release("a", id="y")) == ((7, True), True)
        for forbidden in (
            lambda: hour.increment_once("a", -1, id="z"),
            lambda: hour.delete("a"),
            lambda: worker.close_periods(key, through=then),
        ):
            with pytest.raises(dkc.Refused) as raised:
                forbidden()
            assert raised.value.code is dkc.Code.FORBIDDEN
        assert hour.lookup("a") == (7, 0, "unknown")


def test_asyncio_has_holds_and_closes_periods(key: str) -> None:
    async def main() -> None:
        async with TLS.aio_client() as client:
            then = time.time() - 7200
            hour = (await client.create_namespace(key, every=3600, keep=5, maximum=205)).at(then)
            reserves = (hour.reserve("a", 10, id=str(number), ttl=HOUR) for number in range(64))
            results = await asyncio.gather(*reserves, return_exceptions=True)
            held = [str(number) for number, result in enumerate(results) if isinstance(result, dkc.Reserved)]
            assert (len(held), await hour.lookup("a", id=held[0])) == (20, (0, 200, "held"))

            assert await hour.settle("a", 7, id=held[0]) == (7, True)
            assert await hour.settle_many([Event("a", 1, held[1])]) == [(8, True)]
            assert await hour.release("a", id=held[2])
            assert all(await hour.release_many(("a", event) for event in held[3:]))
            assert await hour.reserve_many([Event("a", 2, "x")], ttl=HOUR) == [(8, 2, "held")]
            assert await hour.lookup_many([("a", held[0])]) == [(8, 2, "counted")]

            await client.close_periods(key, through=then, force=True)
            with pytest.raises(dkc.PeriodClosed):
                await hour.settle("a", 1, id="x")
            await client.reopen_period(key, at=then)
            assert await hour.settle("a", 1, id="x") == (9, True)
            await client.reopen_all_periods(key)
            assert (await client.namespaces())[key].closed_through is None

    asyncio.run(main())
