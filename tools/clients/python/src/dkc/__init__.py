"""The client of DistributedKeyCounter: durable, exactly-once counters.

    with dkc.Client("db1:7400") as client:
        client.increment("apples", 3)

`Client` blocks; `dkc.aio.Client` is for asyncio.
"""

from dkc._client import Client, Namespace
from dkc._errors import Code, Error, OutOfBounds, Partial, Refused, Unknown, Unreachable
from dkc._native import library_version as _library_version
from dkc._types import CalendarUnit, Capped, Counted, Decision, Duration, Event, Fate, Key, Resolved, Settings, Trend

__version__: str = _library_version()

__all__ = [
    "CalendarUnit",
    "Capped",
    "Client",
    "Code",
    "Counted",
    "Decision",
    "Duration",
    "Error",
    "Event",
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
