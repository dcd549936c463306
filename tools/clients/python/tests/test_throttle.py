"""Token buckets."""

import asyncio
import math
from datetime import timedelta
from typing import Any

import pytest
from cluster import PLAIN

import dkc

DAY = 86400


def test_a_decision_has_the_tokens_and_the_waits(client: dkc.Client, key: str) -> None:
    def take(cost: int, force: bool = False) -> dkc.Decision:
        return client.throttle(key, rate=1, per=timedelta(days=1), burst=5, cost=cost, force=force)

    assert take(4) == dkc.Decision(allowed=True, remaining=1, retry_after=0, reset_after=4 * DAY)
    refused = take(3)
    assert (bool(refused), refused.remaining, math.ceil(refused.retry_after / DAY)) == (False, 1, 2)
    assert take(6).retry_after == math.inf
    assert take(6, force=True)
    assert (take(-7).remaining, take(-9).remaining, client.get(key)) == (2, 5, None)


def test_a_period_in_seconds_is_exact(client: dkc.Client, key: str) -> None:
    assert client.throttle(key, rate=1, per=1.1, burst=1).reset_after == 1.1


def test_a_wrong_throttle_changes_nothing(client: dkc.Client, key: str) -> None:
    wrong: list[dict[str, Any]] = [{"rate": 0}, {"rate": 2**64}, {"per": math.nan}, {"burst": -1}, {"burst": 2**62}]
    for numbers in wrong:
        arguments: dict[str, Any] = {"rate": 1, "burst": 1, **numbers}
        with pytest.raises(ValueError, match=r"rate|burst"):
            client.throttle(key, **arguments)
    with pytest.raises(OverflowError):
        client.throttle(key, rate=1, burst=1, cost=2**63)

    assert client.increment(key, 7) == 7
    with pytest.raises(dkc.Refused, match="not a token bucket"):
        client.throttle(key, rate=1, burst=1)
    assert client.ttl(key) == math.inf


def test_tasks_share_the_tokens(key: str) -> None:
    async def main() -> list[dkc.Decision]:
        async with PLAIN.aio_client() as client:
            return await asyncio.gather(*(client.throttle(key, rate=1, per=DAY, burst=10) for _ in range(64)))

    assert sorted(decision.remaining for decision in asyncio.run(main()) if decision) == list(range(10))
