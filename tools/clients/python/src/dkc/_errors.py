"""The exceptions. Each class says whether the call changed anything. All can be pickled."""

from datetime import datetime
from enum import IntEnum
from typing import Any


class Code(IntEnum):
    """Why a request or a key was not applied."""

    MALFORMED = 1
    TOO_LARGE = 2
    UNSUPPORTED = 3
    OVERFLOW = 4
    OVERLOADED = 5
    UNAVAILABLE = 6
    MEMORY_FULL = 7
    DISK_FULL = 8
    UNKNOWN = 9
    WRONG_SHARD = 10
    SHUTTING_DOWN = 11
    FORGOTTEN = 12
    SESSION_EXPIRED = 13
    OTHER_CONTENT = 14
    FENCED = 15
    SESSION_TAKEN = 16
    BAD_SESSION = 17
    SCAN_LOST = 18
    REFUSED = 19
    NODE_REMOVED = 20
    OUT_OF_BOUNDS = 21
    NO_KEY = 22
    NO_NAMESPACE = 23
    NO_PERIOD = 24
    FORBIDDEN = 25
    UNAUTHENTICATED = 26
    TOO_OLD = 30
    PERIOD_CLOSED = 31
    HOLDS_REMAIN = 32
    OMITS_GROUP = 33
    OMITS_HELD_KEY = 34


class Error(Exception):
    """The base class. It is raised directly for a closed client or a system error; nothing was applied."""


class Unreachable(Error):
    """No trusted server replied in time, or the cluster was unavailable. Nothing was applied, so it is safe to retry.

    Attributes:
        code: The `Code` with which a server reported the outage, if one did.
    """

    code: int | None = None


class Refused(Error):
    """The request was refused. Nothing was applied, and nothing will be. An outage is never a refusal.

    Attributes:
        code: The reason: a `Code`, or another error code of the protocol.
    """

    code: int


class OutOfBounds(Refused):
    """The count would have been outside the bounds of the request or the namespace, or above the key's limit.

    Attributes:
        key: The key that the other attributes describe. In a linked call, it is one that has no room.
        count: The unchanged count.
        held: The sum of the key's holds, which count against the maximum.
        minimum: The lower bound, if there is one.
        maximum: The upper bound, if there is one. In a metered namespace, it is the key's limit with its top-ups, or
            the call's maximum if that is lower.
        resets_at: The end of the period, in a namespace with periods.
        ttl: The seconds until the key expires, if it has a TTL and the increment had one too.
        is_new: False for the duplicate of an event that was refused before. The bounds are then unknown, and `key`
            is the first of the call.
    """

    key: str
    count: int
    held: int = 0
    minimum: int | None = None
    maximum: int | None = None
    resets_at: datetime | None = None
    ttl: float | None = None
    is_new: bool = True


class PeriodClosed(Refused):
    """The period was closed with `close_periods`, so its counts are final."""


class Unknown(Error):
    """A write was sent, but no reply arrived. It was applied once or not at all, or may still be.

    A retry could be applied twice, unless it has event ids. Pass the id to `resolve` first.

    Attributes:
        request_id: The id, if the request can be resolved. It is a secret, so the message does not contain it.
    """

    request_id: str | None = None


class Partial(Error):
    """The keys of a batch had different outcomes. Each key is in one of the two attributes.

    After `increment_events` or a batch of holds, both are indexed by the position in the batch instead of by key.

    Attributes:
        counts: The results of the keys that were applied.
        errors: For each other key, a `Refused`, `Unreachable`, `Unknown` or plain `Error`.
    """

    counts: dict[Any, Any]
    errors: dict[Any, Error]
