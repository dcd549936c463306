"""What each method of the clients sends, and how it reads the replies.

An operation is a generator: it yields requests, is sent their replies, and returns the result. It does no I/O, so the
blocking client and the asyncio client share it.
"""

import math
from array import array
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, datetime, time, timedelta, timezone
from itertools import accumulate, pairwise
from types import EllipsisType
from typing import Any, TypeAlias

from dkc._errors import Code, Error, OutOfBounds, Partial, PeriodClosed, Refused, Unknown, Unreachable
from dkc._native import CData, Reply, Request, c_string, ffi, integer, lib, read_string, seconds, total_seconds
from dkc._types import (
    CalendarUnit,
    Capped,
    Decision,
    Duration,
    Fate,
    K,
    Key,
    Ranked,
    Resolved,
    Role,
    Settings,
    T,
    Trend,
    Usage,
)

Operation: TypeAlias = Generator[Request, Reply, T]

COUNT_MIN = -(2**63)
COUNT_MAX = 2**63 - 1
REQUEST_TYPE = ffi.typeof("dkc_request *")
REQUEST_SIZE = ffi.sizeof("dkc_request")
BATCH_TYPE = ffi.typeof("dkc_batch *")
BATCH_SIZE = ffi.sizeof("dkc_batch")
BUCKET_TYPE = ffi.typeof("dkc_bucket *")
BUCKET_SIZE = ffi.sizeof("dkc_bucket")
YIELD: int = lib.DKC_YIELD
NEVER = 2**64 - 1
CODES = {code.value: code for code in Code}
UNITS: dict[CalendarUnit, int] = {"day": lib.DKC_DAY, "week": lib.DKC_WEEK, "month": lib.DKC_MONTH}
UNIT_NAMES = {number: name for name, number in UNITS.items()}
ROLES: dict[int, Role] = {lib.DKC_ROLE_METERED: "metered", lib.DKC_ROLE_LIMITS: "limits", lib.DKC_ROLE_TOPUPS: "topups"}
OUTAGES = (Code.OVERLOADED, Code.UNAVAILABLE, Code.WRONG_SHARD, Code.SHUTTING_DOWN)
REFUSALS: dict[int, type[Refused]] = {Code.OUT_OF_BOUNDS: OutOfBounds, Code.PERIOD_CLOSED: PeriodClosed}
SUCCESSES = (lib.DKC_CODE_OK, lib.DKC_CODE_NO_KEY)


@dataclass(frozen=True, slots=True)
class Scope:
    """The counters that a `Namespace` object stands for, and the client's timeout."""

    timeout: float
    namespace: CData = ffi.NULL
    unix_time: int = 0
    flags: int = 0

    def __reduce__(self) -> tuple[Callable[..., "Scope"], tuple[float, str | None, int, int]]:
        name = None if self.namespace == ffi.NULL else str(ffi.string(self.namespace), "utf-8", "surrogateescape")
        return Scope.unpickle, (self.timeout, name, self.unix_time, self.flags)

    @staticmethod
    def unpickle(timeout: float, name: str | None, unix_time: int, flags: int) -> "Scope":
        """The opposite of `__reduce__`. A C string cannot be pickled."""
        scope = Scope(timeout) if name is None else Scope(timeout).named(name)
        return replace(scope, unix_time=unix_time, flags=flags)

    def named(self, name: str) -> "Scope":
        """The current period of a namespace."""
        if name is None:
            raise TypeError("the name of a namespace must be a str, not None")
        return Scope(self.timeout, c_string("the name of a namespace", name))

    def at(self, when: datetime | date | float) -> "Scope":
        """Another period of this namespace."""
        flags = 0
        if isinstance(when, datetime):
            if when.utcoffset() is None:
                raise ValueError("the datetime needs a time zone, such as timezone.utc")
            when = when.timestamp()
        elif isinstance(when, date):
            when, flags = datetime.combine(when, time(), timezone.utc).timestamp(), lib.DKC_AT_DATE
        elif isinstance(when, (str, bytes)):
            raise TypeError("the time must be a date, a datetime or Unix seconds, not text")
        if not when >= 1:
            raise ValueError("the time must be after 1970-01-01T00:00:00Z")
        return replace(self, unix_time=int(when), flags=flags)

    def request(
        self,
        function: Callable[..., int],
        timeout: Duration | None,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
        flags: int = 0,
    ) -> Request:
        """A request without its arguments."""
        options = ffi.new(REQUEST_TYPE, (REQUEST_SIZE, flags | self.flags | YIELD, self.namespace, self.unix_time))
        if minimum is not None:
            options.flags |= lib.DKC_MINIMUM
            options.minimum = integer("minimum", minimum)
        if maximum is not None:
            options.flags |= lib.DKC_MAXIMUM
            options.maximum = integer("maximum", maximum)
        if ttl is not None:
            options.ttl_ms = math.ceil(seconds("ttl", ttl) * 1000)
        timeout = self.timeout if timeout is None else seconds("timeout", timeout)
        return Request(function, (), options, self.namespace, timeout)


def error_of(reply: Reply, keys: Sequence[Key] = ()) -> Error:
    """The exception for a reply that is about all keys of its request. `keys` is as in `refusal`."""
    if reply.status == lib.DKC_REFUSED or (reply.status == lib.DKC_UNREACHABLE and reply.code in OUTAGES):
        return refusal(reply, 0, reply.code, reply.text, keys)
    if reply.status == lib.DKC_UNKNOWN:
        unknown = Unknown(reply.text)
        unknown.request_id = reply.request_id
        return unknown
    if reply.status == lib.DKC_USAGE:
        raise ValueError(reply.text)
    return Unreachable(reply.text) if reply.status == lib.DKC_UNREACHABLE else Error(reply.text)


def refusal(reply: Reply, index: int, code: int, text: str, keys: Sequence[Key]) -> Refused | Unreachable:
    """The exception for one call that a server did not apply. `keys` has its key, and then its linked keys."""
    if code in OUTAGES:
        outage = Unreachable(text)
        outage.code = CODES[code]
        return outage
    error = REFUSALS.get(code, Refused)(text)
    error.code = CODES.get(code, code)
    if isinstance(error, OutOfBounds):
        error.key = decode(encode(keys[reply.key_indexes[index] if reply.key_indexes else 0]))
        error.count = reply.counts[index]
        if reply.held:
            error.held = reply.held[index]
        if reply.duplicates and reply.duplicates[index]:
            error.is_new = False
            return error
        error.minimum = None if reply.minimum == COUNT_MIN else reply.minimum
        error.maximum = maximum_of(reply.limits[index] if reply.limits else reply.maximum)
        if len(keys) > 1:
            error.args = (f"{error.key}: {text}",)
        error.resets_at = time_of(reply.resets_at)
        error.ttl = ttl_of(reply, index)
    return error


def maximum_of(number: int) -> int | None:
    """A maximum or a limit of a reply."""
    return None if number == COUNT_MAX else number


def time_of(unix_time: int) -> datetime | None:
    """A time of a reply, where 0 means none."""
    return datetime.fromtimestamp(unix_time, timezone.utc) if unix_time else None


def ttl_of(reply: Reply, index: int) -> float | None:
    """The seconds until a key expires."""
    return reply.ttls_ms[index] / 1000 if reply.ttls_ms and reply.ttls_ms[index] else None


def checked(reply: Reply, *keys: Key) -> Reply:
    """Raises the reply's error, if it has one. A write passes its `keys`, which a bound may refuse."""
    if reply.status:
        raise error_of(reply, keys)
    return reply


def encode(key: Key) -> bytes:
    """The bytes of a key."""
    if isinstance(key, str):
        return key.encode("utf-8", "surrogateescape")
    if isinstance(key, bytes):
        return key
    raise TypeError(f"a key or an id must be a str or bytes, not {type(key).__name__}")


def decode(key: bytes) -> str:
    """The opposite of `encode`."""
    return key.decode("utf-8", "surrogateescape")


def encode_all(keys: Sequence[Any]) -> tuple[bytes, list[int]]:
    """The bytes of all keys, and the length of each."""
    try:
        text = "".join(keys)
        # Most batches need no Python code for each key.
        if text.isascii():
            return text.encode(), list(map(len, keys))
    except TypeError:
        pass
    encoded = list(map(encode, keys))
    return b"".join(encoded), list(map(len, encoded))


def with_keys(request: Request, data: bytes, lengths: list[int], deltas: "array[int] | None") -> Request:
    """Makes a batch the argument of a request."""
    keys = ffi.from_buffer(data)
    ends = ffi.new("uint32_t[]", list(accumulate(lengths)))
    numbers = ffi.NULL if deltas is None else ffi.from_buffer("int64_t[]", deltas)
    request.arguments = (ffi.new(BATCH_TYPE, (BATCH_SIZE, len(lengths), keys, ends, numbers)),)
    request.buffers = (keys, ends, numbers)
    return request


def with_key(request: Request, key: Key, delta: int = 0) -> Request:
    """Makes a batch of one key the argument of a request."""
    data = encode(key)
    return with_keys(request, data, [len(data)], array("q", (delta,)))


def split(lengths: list[int], total: int, overhead: int) -> Iterator[tuple[slice, slice]]:
    """Divides keys into batches that fit into a request. Yields the range of keys and the range of bytes of each."""
    keys_max, bytes_max = lib.DKC_BATCH_KEYS_MAX, lib.DKC_BATCH_BYTES_MAX
    if len(lengths) <= keys_max and total + overhead * len(lengths) <= bytes_max:
        yield slice(0, len(lengths)), slice(0, total)
        return
    first = offset = 0
    while first < len(lengths):
        count = keys_max
        while (size := sum(batch := lengths[first : first + count])) + overhead * len(batch) > bytes_max:
            count = len(batch) * 3 // 4
        yield slice(first, first + len(batch)), slice(offset, offset + size)
        first, offset = first + len(batch), offset + size


def check_lengths(name: str, lengths: list[int], limit: int) -> None:
    """Checks all keys or ids of a call. The library would find a bad one only after earlier batches were applied."""
    if min(lengths) < 1 or max(lengths) > limit:
        raise error_of(Reply(lib.DKC_REFUSED, f"{name} must have 1 to {limit} bytes", Code.TOO_LARGE))


def pin_period(request: Request) -> Operation[bool]:
    """Keeps all uses of a request in the present period, even if that ends meanwhile. Returns whether it set `at`."""
    options = request.options
    if request.namespace and not options.at:
        # The server that gets a request chooses the period, so a local read is enough.
        probe = Scope(request.timeout, request.namespace).request(lib.dkc_get, None, flags=lib.DKC_LOCAL)
        options.at = checked((yield with_key(probe, "?"))).since
        return bool(options.at)
    return False


def lacks_period(reply: Reply) -> bool:
    """Whether all keys of a request were definitely refused with `NO_PERIOD`."""
    return reply.status == lib.DKC_REFUSED and {reply.code, *reply.codes} == {Code.NO_PERIOD}


def each_key(request: Request, keys: list[K], deltas: "array[int] | None" = None) -> Operation[dict[K, Any]]:
    """Sends distinct keys in as many requests as they need, one after another. Stops at a request that fails."""
    counts: dict[K, int | None] = {}
    errors: dict[K, Error] = {}
    if not keys:
        return counts
    data, lengths = encode_all(keys)
    overhead = lib.DKC_TTL_KEY_OVERHEAD_BYTES if request.options.ttl_ms else lib.DKC_KEY_OVERHEAD_BYTES
    parts = list(split(lengths, len(data), overhead))
    if len(parts) > 1:
        check_lengths("a key", lengths, lib.DKC_KEY_BYTES_MAX)
    is_pinned = len(parts) > 1 and (yield from pin_period(request))
    for part, part_bytes in parts:
        reply = yield with_keys(request, data[part_bytes], lengths[part], None if deltas is None else deltas[part])
        if is_pinned and lacks_period(reply):
            # The period has ended and is not kept. The caller did not choose it, so the rest uses the present one.
            request.options.at, is_pinned = 0, False
            reply = yield request
        if not reply.codes:
            # A ValueError would hide that earlier requests were applied.
            error = Error(reply.text) if counts and reply.status == lib.DKC_USAGE else error_of(reply)
            is_nothing_applied = not counts and not isinstance(error, Unknown)
            if is_nothing_applied or len(lengths[part]) == len(keys):
                raise error
            errors |= dict.fromkeys(keys[part], error)
            errors |= dict.fromkeys(keys[part.stop :], Unreachable("not sent: an earlier request of the batch failed"))
            break
        if reply.codes.count(0) == len(reply.codes):
            counts.update(zip(keys[part], reply.counts, strict=True))
            continue
        for index, (key, code) in enumerate(zip(keys[part], reply.codes, strict=True)):
            if code in SUCCESSES:
                counts[key] = None if code else reply.counts[index]
            else:
                errors[key] = refusal(reply, index, code, read_string(lib.dkc_code_text(code)), (key,))
    if errors:
        raise batch_error(counts, errors)
    return counts


def batch_error(counts: dict[K, int | None], errors: dict[K, Error]) -> Error:
    """The exception for a batch of which some keys, or all, have failed."""
    if not counts and all(isinstance(error, Refused | Unreachable) for error in errors.values()):
        # A refusal must not hide an outage.
        return min(errors.values(), key=lambda error: isinstance(error, Refused))
    return partial_error(counts, errors)


def partial_error(counts: dict[T, Any], errors: dict[T, Error]) -> Partial:
    """The exception that has the outcome of each key."""
    first = next(iter(errors.values()))
    partial = Partial(f"{len(errors)} of {len(errors) + len(counts)} keys failed; the first: {first}")
    partial.counts, partial.errors = counts, errors
    return partial


def distinct(keys: Iterable[K]) -> list[K]:
    """The keys without repetitions."""
    if isinstance(keys, str | bytes):
        raise TypeError("expected several keys, not a single one")
    return list(dict.fromkeys(keys))


def increment(request: Request, key: Key, delta: int) -> Operation[int]:
    """Returns the new count."""
    return checked((yield with_key(request, key, integer("delta", delta))), key).counts[0]


def increment_capped(request: Request, key: Key, delta: int) -> Operation[Capped]:
    """Returns the new count, and what was added."""
    reply = checked((yield with_key(request, key, integer("delta", delta))), key)
    return Capped(reply.counts[0], reply.added[0])


def increment_many(request: Request, deltas: Mapping[K, int]) -> Operation[dict[K, int]]:
    """Returns the new counts."""
    if not isinstance(deltas, Mapping):
        raise TypeError(f"expected a mapping of keys to deltas, such as a Counter, not {type(deltas).__name__}")
    return each_key(request, list(deltas), array("q", list(deltas.values())))


def throttle(
    request: Request, key: Key, rate: int, per: Duration, burst: int, cost: int, force: bool
) -> Operation[Decision]:
    """Returns whether the tokens were taken, and the state of the bucket."""
    # Rounding to microseconds comes first, because 1.1 * 1000 is a little above 1100.
    period_ms = round(total_seconds("per", per) * 1000, 3)
    if not all(0 < number <= COUNT_MAX for number in (integer("rate", rate), period_ms, integer("burst", burst))):
        raise ValueError(f"rate, per and burst must be positive and fit in 63 bits, not {rate}, {per} and {burst}")
    with_key(request, key, integer("cost", cost))
    request.arguments += (ffi.new(BUCKET_TYPE, (BUCKET_SIZE, bool(force), rate, math.ceil(period_ms), burst)),)

    reply = checked((yield request), key)
    wait_ms = reply.waits_ms[0]
    retry_after = math.inf if wait_ms == NEVER else wait_ms / 1000
    return Decision(wait_ms == 0, reply.counts[0], retry_after, reply.ttls_ms[0] / 1000)


def one_key(request: Request, key: Key, value: int = 0) -> Operation[int | None]:
    """Returns the count that the key had, if it existed."""
    reply = checked((yield with_key(request, key, integer("count", value))), key)
    return None if reply.codes[0] else reply.counts[0]


def ttl(request: Request, key: Key) -> Operation[float | None]:
    """Returns the seconds until the key expires."""
    reply = checked((yield with_key(request, key)))
    return None if reply.codes[0] else ttl_of(reply, 0) or math.inf


def top(request: Request, k: int, offset: int, periods: int | None) -> Operation[list[tuple[str, int]]]:
    """Returns keys and their counts or sums."""
    request.arguments = (integer("k", k),)
    if integer("offset", offset) < 0:
        raise ValueError(f"offset must not be negative, but is {offset}")
    if bool(offset) + (periods is not None) + bool(request.options.flags & lib.DKC_LOCAL) > 1:
        raise ValueError("top takes only one of offset, periods and local")
    if offset:
        request.function, request.arguments = lib.dkc_range, (offset, k)
    elif periods is not None:
        request.function, request.arguments = lib.dkc_top_of_periods, (k, period_count("periods", periods))
    reply = checked((yield request))
    return list(zip(keys_of(reply), reply.counts, strict=True))


def trending(request: Request, k: int, last: Duration) -> Operation[list[Trend]]:
    """Returns keys and their increases."""
    request.arguments = (integer("k", k),)
    request.options.last_seconds = math.ceil(seconds("last", last))
    reply = checked((yield request))
    return list(map(Trend, keys_of(reply), reply.counts, reply.errors))


def period_count(name: str, periods: int) -> int:
    """Checks that the library can take the number."""
    if not 0 <= integer(name, periods) < lib.DKC_DEFAULT_RETENTION:
        raise ValueError(f"{periods} is not a valid number of periods")
    return periods


def key_arguments(key: Key) -> tuple[CData, int]:
    """The pointer to a key, and its length."""
    data = encode(key)
    return ffi.from_buffer(data), len(data)


def series(request: Request, key: Key, periods: int) -> Operation[list[tuple[datetime, int]]]:
    """Returns the start and the count of each period."""
    request.arguments = (*key_arguments(key), period_count("periods", periods))
    reply = checked((yield request))
    zones = (timezone(timedelta(seconds=offset)) for offset in reply.utc_offsets)
    starts = map(datetime.fromtimestamp, reply.starts, zones)
    return list(zip(starts, reply.counts, strict=True))


def rank(request: Request, key: Key) -> Operation[int | None]:
    """Returns the position of the key, if it exists."""
    request.arguments = key_arguments(key)
    return checked((yield request)).rank or None


def ranks(request: Request, keys: list[K]) -> Operation[dict[K, int | None]]:
    """Returns the position of each key, if it exists."""
    if not keys:
        return {}
    reply = checked((yield with_keys(request, *encode_all(keys), None)))
    return {key: rank or None for key, rank in zip(keys, reply.ranks, strict=True)}


def around(request: Request, key: Key, n: int) -> Operation[list[Ranked]]:
    """Returns the key and those on either side of it."""
    if not 0 <= integer("n", n) < 1 << 32:
        raise ValueError(f"{n} is not a valid number of keys")
    request.arguments = (*key_arguments(key), n)
    reply = checked((yield request))
    return list(map(Ranked, reply.ranks, keys_of(reply), reply.counts))


def count_keys(request: Request) -> Operation[int]:
    """Returns the number of keys within the bounds of the request."""
    return checked((yield request)).counts[0]


def page(request: Request, prefix: Key, cursor: str | None) -> Operation[tuple[Iterator[tuple[str, int]], str | None]]:
    """Returns some keys with their counts, and the cursor of the next page."""
    request.arguments = (*key_arguments(prefix), c_string("cursor", cursor))
    reply = checked((yield request))
    return zip(keys_of(reply), reply.counts, strict=True), reply.cursor


def usage(request: Request, prefix: Key, above: int | None) -> Operation[list[Usage]]:
    """Returns keys with their counts, holds and limits."""
    if above is not None and integer("above", above) < 0:
        raise ValueError(f"above must not be negative, but is {above}")
    request.arguments = (*key_arguments(prefix), -1 if above is None else above)
    reply = checked((yield request))
    return list(map(Usage, keys_of(reply), reply.counts, reply.held, map(maximum_of, reply.limits)))


def erase(request: Request, key: Key) -> Operation[int]:
    """Returns how many counts, limits and top-ups were removed."""
    request.arguments = key_arguments(key)
    return checked((yield request)).counts[0]


def keys_of(reply: Reply) -> list[str]:
    """The keys of a TopK or a listing."""
    return [decode(reply.keys[start:end]) for start, end in pairwise([0, *reply.ends])]


def id_ttl_seconds(id_ttl: Duration | None) -> int:
    """The TTL of event ids as the library takes it."""
    return 0 if id_ttl is None else math.ceil(seconds("id_ttl", id_ttl))


def create_namespace(
    request: Request, every: Duration | CalendarUnit | None, zone: str | None, keep: int | None, id_ttl: Duration | None
) -> Operation[None]:
    """Creates the namespace of the request."""
    request.options.id_ttl_seconds = id_ttl_seconds(id_ttl)
    if isinstance(every, str):
        if every not in UNITS:
            raise ValueError(f'every must be "day", "week", "month" or a duration, not {every!r}')
        request.function = lib.dkc_create_calendar_namespace
        kept = lib.DKC_DEFAULT_RETENTION if keep is None else period_count("keep", keep)
        request.arguments = (UNITS[every], c_string("zone", zone), kept)
    elif zone is not None:
        raise ValueError('zone requires every="day", "week" or "month"')
    elif every is None:
        if keep is not None:
            raise ValueError("keep requires every")
        request.arguments = (0, 0)
    else:
        period = seconds("every", every)
        if period % 1:
            raise ValueError(f"every must be an integer number of seconds, not {every!r}")
        request.arguments = (int(period), 1 if keep is None else integer("keep", keep))
    checked((yield request))


def namespaces(request: Request) -> Operation[dict[str, Settings]]:
    """Returns the settings of each namespace."""
    reply = checked((yield request))
    rows = zip(keys_of(reply), reply.settings, strict=True)
    return {
        name: Settings(
            every=timedelta(seconds=every) if every else UNIT_NAMES.get(unit),
            zone=zone,
            keep=keep if every or unit else None,
            minimum=None if minimum == COUNT_MIN else minimum,
            maximum=maximum_of(maximum),
            closed_through=time_of(closed),
            reopened=time_of(reopened),
            id_ttl=timedelta(seconds=id_ttl) if id_ttl else None,
            role=ROLES.get(role),
            one_shard=bool(one_shard),
        )
        for name, (every, keep, minimum, maximum, unit, closed, reopened, id_ttl, role, one_shard, zone) in rows
    }


def set_namespace(
    request: Request,
    keep: int | None,
    minimum: int | EllipsisType | None,
    maximum: int | EllipsisType | None,
    id_ttl: Duration | None,
) -> Operation[None]:
    """Changes the settings of the request's namespace."""
    request.options.id_ttl_seconds = id_ttl_seconds(id_ttl)
    if minimum is not ...:
        request.options.flags |= lib.DKC_MINIMUM
        request.options.minimum = COUNT_MIN if minimum is None else integer("minimum", minimum)
    if maximum is not ...:
        request.options.flags |= lib.DKC_MAXIMUM
        request.options.maximum = COUNT_MAX if maximum is None else integer("maximum", maximum)
    request.arguments = (-1 if keep is None else period_count("keep", keep),)
    checked((yield request))


def without_result(request: Request) -> Operation[None]:
    """Sends a request that has no arguments."""
    checked((yield request))


def resolve(request: Request, request_id: str) -> Operation[Resolved]:
    """Returns the outcome of an earlier request."""
    request.arguments = (c_string("request_id", request_id),)
    reply = checked((yield request))
    return Resolved(Fate(reply.fate), reply.refused)
