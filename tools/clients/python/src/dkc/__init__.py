"""The client of DistributedKeyCounter: durable, exactly-once counters.

    with dkc.Client("db1:7400") as client:
        client.increment("apples", 3)

`Client` blocks; `dkc.aio.Client` is for asyncio.
"""

from dkc._client import Client, Hold, Namespace
from dkc._errors import Code, Error, OutOfBounds, Partial, PeriodClosed, Refused, Unknown, Unreachable
from dkc._native import library_version as _library_version
from dkc._types import (
    UNLIMITED,
    CalendarUnit,
    Capped,
    Counted,
    Decision,
    Duration,
    Event,
    Fate,
    Key,
    ListedHold,
    Lookup,
    Ranked,
    Reserved,
    Resolved,
    Role,
    Settings,
    State,
    Trend,
    Usage,
)

__version__: str = _library_version()

__all__ = [
    "UNLIMITED",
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
    "Hold",
    "Key",
    "ListedHold",
    "Lookup",
    "Namespace",
    "OutOfBounds",
    "Partial",
    "PeriodClosed",
    "Ranked",
    "Refused",
    "Reserved",
    "Resolved",
    "Role",
    "Settings",
    "State",
    "Trend",
    "Unknown",
    "Unreachable",
    "Usage",
]
