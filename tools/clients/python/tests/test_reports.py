"""Series, the top of periods, ranks and listings."""

import asyncio
import os
import random
import time
from collections import Counter
from datetime import timedelta

import pytest
from cluster import PATIENCE, PLAIN, TLS

import dkc

KEYS = int(os.environ["DKC_TEST_INCREMENTS"])
RUNS = KEYS // 1000


def test_a_user_of_one_namespace_lists_each_key_once(key: str) -> None:
    counts = {str(number): number for number in range(KEYS)}
    with TLS.client() as admin:
        admin.create_namespace(key).increment_many(counts)
        token = TLS.create_user(key, "--may", "read", "-n", key, "--home", key)
        with dkc.Client(TLS.endpoints, credentials=TLS.credentials, token=token, timeout=PATIENCE) as reader:
            assert all(counts.pop(name) == count for name, count in reader.namespace(key).items())
            assert not counts
            with pytest.raises(dkc.Refused):
                next(reader.items())
        admin.drop_namespace(key)


def test_a_listing_does_not_continue_in_a_new_namespace_of_the_same_name(client: dkc.Client, key: str) -> None:
    client.create_namespace(key).increment_many(dict.fromkeys(map(str, range(100)), 1))
    items = client.namespace(key).items()
    next(items)
    client.drop_namespace(key)
    client.create_namespace(key)
    with pytest.raises(dkc.Refused):
        list(items)


def test_the_top_of_random_tables_is_exact(client: dkc.Client, key: str) -> None:
    hours, now, prng = client.create_namespace(key, every=3600, keep=5), time.time(), random.Random(1)
    for _ in range(RUNS):
        client.clear_namespace(key)
        k, periods, sums = prng.randint(1, 4), prng.randint(1, 3), Counter[str]()
        for age in range(periods):
            lowest = prng.randint(-5, 1)
            table = {str(number): lowest + prng.randrange(5) for number in prng.sample(range(50), prng.randrange(50))}
            hours.at(now - 3600 * age).increment_many(table)
            sums.update(table)
        assert hours.at(now).top(k, periods=periods) == sorted(sums.items(), key=lambda row: (-row[1], row[0]))[:k]


def test_the_top_of_evenly_spread_counts_is_exact(client: dkc.Client, key: str) -> None:
    days, noon = client.create_namespace(key, every="day", keep=5), (time.time() // 86400 - 0.5) * 86400
    days.at(noon).increment_many({str(number): number for number in range(21_000)})
    days.at(noon - 86400).increment_many({str(number): 21_000 - number for number in range(21_000)})
    days.at(noon).increment("10500")
    assert days.at(noon).top(2, periods=3) == [("10500", 21_001), ("0", 21_000)]
    client.drop_namespace(key)


def test_ranks_and_ranges_are_exact_at_any_depth(client: dkc.Client, key: str) -> None:
    prng, board = random.Random(2), client.create_namespace(key)
    scores = board.increment_many({str(number): prng.randrange(-50, 50) for number in range(25_000)})
    rows = sorted(scores.items(), key=lambda row: (-row[1], row[0]))
    for offset in (0, 9_998, 17_000, 24_998):
        assert board.rank(rows[offset][0]) == offset + 1
        assert board.top(5, offset=offset) == rows[offset : offset + 5]
        near = list(enumerate(rows, 1))[max(offset - 2, 0) : offset + 3]
        assert board.around(rows[offset][0], 2) == [dkc.Ranked(rank, *row) for rank, row in near]
    friends = {rows[offset][0]: offset + 1 for offset in range(0, 25_000, 50)} | {"missing": None}
    assert (board.ranks(friends), board.ranks([]), board.around("missing", 2)) == (friends, {}, [])
    assert board.top(10_000, offset=12_000) == rows[12_000:22_000]
    assert board.top(5, offset=25_000) == []

    with pytest.raises(ValueError, match="negative"):
        board.top(5, offset=-1)
    with pytest.raises(ValueError, match="only one of"):
        board.top(5, offset=1, periods=2)
    with pytest.raises(ValueError, match="only one of"):
        board.top(5, offset=1, local=True)
    client.drop_namespace(key)


def test_a_series_has_each_period_once(client: dkc.Client, key: str) -> None:
    seconds = client.create_namespace(key, every=1, keep=200)
    for _ in range(RUNS):
        starts = [start for start, _ in seconds.series("a", periods=5)]
        assert starts == [starts[0] + timedelta(seconds=number) for number in range(5)]


def test_asyncio_has_the_reports_and_changes_namespaces(key: str) -> None:
    async def main() -> None:
        async with PLAIN.aio_client() as client:
            hour = (await client.create_namespace(key, every=3600, minimum=0, maximum=1)).at(time.time())
            await client.set_namespace(key, maximum=None, keep=4)
            assert (await client.namespaces())[key] == dkc.Settings(timedelta(hours=1), 4, 0, None)
            await hour.increment_many({"a": 2, "b": 3})
            assert [count for _, count in await hour.series("a", periods=1)] == [2]
            assert await hour.top(1, periods=1) == [item async for item in hour.items("b")] == [("b", 3)]
            assert await hour.rank("a") == 2
            assert await hour.ranks(["a", "c"]) == {"a": 2, "c": None}
            assert await hour.around("a", 1) == [(1, "b", 3), (2, "a", 2)]
            assert await hour.count_keys(minimum=3) == 1
            assert await hour.top(5, offset=1) == [("a", 2)]
            await client.clear_namespace(key)
            assert await hour.rank("a") is None
            await client.drop_namespace(key)
            assert key not in await client.namespaces()

    asyncio.run(main())
