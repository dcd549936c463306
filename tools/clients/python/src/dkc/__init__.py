"""The client of DistributedKeyCounter: durable, exactly-once counters.

    with dkc.Client("db1:7400") as client:
        client.increment("apples", 3)

`Client` blocks; `dkc.aio.Client` is for asyncio.
"""

from dkc._client import Client, Namespace
from dkc._errors import Code, Error, OutOfBounds, Partial, Refused, Unknown, Unreachable
from dkc._types import Capped, Duration, Fate, Key, Resolved, Settings, Trend

__all__ = [
    "Capped",
    "Client",
    "Code",
    "Duration",
    "Error",
    "Fate",
    "Key",
    "Namespace",
    "OutOfBounds",
    "Partial",
    "Refused",
    "Resolved",
    "Settings",
    "Trend",
    "Unknown",
    "Unreachable",
]
