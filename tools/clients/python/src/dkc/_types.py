"""The types of arguments and results."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import Enum
from typing import Final, Generic, Literal, NamedTuple, TypeAlias, TypeVar

UNLIMITED: Final = 2**63 - 1
"""As a stored limit, or as the maximum of a new metered namespace: no limit."""

Key: TypeAlias = str | bytes
"""1 to 1,024 bytes. A str is encoded as UTF-8; other bytes are represented as in file names (`surrogateescape`)."""

Duration: TypeAlias = float | timedelta
"""A number is in seconds."""

CalendarUnit: TypeAlias = Literal["day", "week", "month"]
"""A period that begins at midnight in a time zone. A week begins on Monday."""

State: TypeAlias = Literal["held", "counted", "refused", "unknown"]
"""What became of an id: it has a hold, its event was counted or refused, or it was never seen or has expired."""

Role: TypeAlias = Literal["metered", "limits", "topups"]
"""What a namespace does in metering: it is metered, or is the companion `NAME:limits` or `NAME:topups`."""

K = TypeVar("K", bound=Key)
T = TypeVar("T")


class Capped(NamedTuple):
    """The new count after `increment_capped`, and what was added."""

    value: int
    added: int


class Event(NamedTuple):
    """An increment with an id of 1 to 256 bytes. `also` is as in `increment_once`."""

    key: Key
    delta: int
    id: str | bytes
    also: Sequence[Key] = ()


class Counted(NamedTuple):
    """The current count after an event, and whether this call applied the event."""

    value: int
    is_new: bool


class Reserved(NamedTuple):
    """The result of `reserve`. It is true if the id has a hold, and only then may the work begin.

    Attributes:
        value: The count.
        held: The sum of the key's holds, including this one.
        state: "held"; or "counted" or "refused" if an event with this id has arrived before.
    """

    value: int
    held: int
    state: State

    def __bool__(self) -> bool:
        return self.state == "held"


@dataclass(frozen=True, slots=True)
class HoldFields(Generic[T]):
    """What a blocking and an asyncio hold have in common."""

    key: Key
    also: tuple[Key, ...]
    id: str | bytes
    reserved: Reserved
    _period: T = field(repr=False)
    _id_ttl: Duration | None = field(repr=False)

    def __bool__(self) -> bool:
        return bool(self.reserved)


class ListedHold(NamedTuple):
    """A live hold of a key. It lasts at least until its deadline, unless it is settled or released."""

    handle: str
    amount: int
    deadline: datetime


class LookupFields(NamedTuple):
    """The three values that a `Lookup` unpacks into."""

    value: int
    held: int
    state: State


class Lookup(LookupFields):
    """The result of `lookup`.

    Attributes:
        value: The count; 0 if the key does not exist.
        held: The sum of the key's holds.
        state: What became of the id; "unknown" without one.
        limit: In the current period of a metered namespace, the key's limit including its top-ups, if it has one.
            It is not an element of the tuple.
    """

    limit: int | None = None

    def __repr__(self) -> str:
        fields = super().__repr__()
        return fields if self.limit is None else f"{fields[:-1]}, limit={self.limit})"


class Usage(NamedTuple):
    """A key of a metered namespace. The other fields are as in `Lookup`."""

    key: str
    value: int
    held: int
    limit: int | None


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of `throttle`. It is true if the tokens were taken.

    Attributes:
        allowed: Whether the tokens were taken. Otherwise nothing has changed.
        remaining: The number of tokens left, rounded down.
        retry_after: The seconds until the tokens are available: 0 if they were taken, and `math.inf` if the cost is
            above the burst.
        reset_after: The seconds until the bucket is full.
    """

    allowed: bool
    remaining: int
    retry_after: float
    reset_after: float

    def __bool__(self) -> bool:
        return self.allowed


class Ranked(NamedTuple):
    """A key with its score, which is its count, and its position in `top`, from 1."""

    rank: int
    key: str
    score: int


class Trend(NamedTuple):
    """A trending key. Its count grew by at least `increase`, and by at most `increase + error`."""

    key: str
    increase: int
    error: int


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings of a namespace, as in `create_namespace`.

    Attributes:
        closed_through: The start of the last closed period, in UTC. An incomplete closing is not included.
        reopened: The start of the period that `reopen_period` has opened again, in UTC.
        id_ttl: None for the default of 24 hours.
        role: None unless the namespace is metered, or a companion.
    """

    every: timedelta | CalendarUnit | None
    keep: int | None
    minimum: int | None
    maximum: int | None
    zone: str | None = None
    closed_through: datetime | None = None
    reopened: datetime | None = None
    id_ttl: timedelta | None = None
    role: Role | None = None
    one_shard: bool = False


class Fate(Enum):
    """Whether a request was applied. This is final."""

    APPLIED = 1
    """All of it was applied, except for keys that were refused."""
    NOT_APPLIED = 2
    """Nothing was applied, and nothing will be. It is safe to retry the call."""
    PARTLY_APPLIED = 3
    """Some shards have applied their keys of a batch; the others never will."""
    FORGOTTEN = 4
    """The client had received the reply, so servers have dropped the outcome."""


class Resolved(NamedTuple):
    """The result of `resolve`.

    Attributes:
        fate: Whether the request was applied.
        refused: How many of its keys were nevertheless unchanged: out of bounds, overflowed, or missing in a deletion.
            Servers cannot tell this for `set`, `expire` or an increment with a TTL; read the key instead.
    """

    fate: Fate
    refused: int
