"""Takes from two daily quotas and a token bucket, or from none of them."""

from contextlib import ExitStack, suppress

import dkc

client = dkc.Client(timeout=0.25)


def refund(key: str, units: int) -> None:
    """Without the minimum, a refund after the window's end would create a key that never expires."""
    with suppress(dkc.OutOfBounds):
        client.increment(key, -units, minimum=0)


def admit(user: str, team: str, units: int) -> bool:
    """After `dkc.Error`, refuse the call or let it pass. A retry could take the units twice."""
    with ExitStack() as refunds, suppress(dkc.OutOfBounds):
        for key, maximum in ((user, 1000), (team, 1500)):
            client.increment(key, units, maximum=maximum, ttl=86400)
            refunds.callback(refund, key, units)
        if client.throttle(f"calls:{user}", rate=100, per=3600, burst=3).allowed:
            refunds.pop_all()
            return True
    return False
