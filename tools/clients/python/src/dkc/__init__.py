"""The client of DistributedKeyCounter: durable, exactly-once counters.

    with dkc.Client("db1:7400") as client:
        client.increment("apples", 3)

`Client` blocks; `dkc.aio.Client` is for asyncio.
"""

from dkc._client import Client, Namespace
from dkc._errors import Code, Error, OutOfBounds, Partial, PeriodClosed, Refused, Unknown, Unreachable
from dkc._native import library_version as _library_version
from dkc._types import (
    CalendarUnit,
    Capped,
    Counted,
    Decision,
    Duration,
    Event,
    Fate,
    Key,
    Lookup,
    Ranked,
    Reserved,
    Resolved,
    Settings,
    State,
    Trend,
)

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
    "Lookup",
    "Namespace",
    "OutOfBounds",
    "Partial",
    "PeriodClosed",
    "Ranked",
    "Refused",
    "Reserved",
    "Resolved",
    "Settings",
    "State",
    "Trend",
    "Unknown",
    "Unreachable",
]
