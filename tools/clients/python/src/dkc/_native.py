"""The binding of libdkc: requests go in, and copies of results come out. Nothing here waits or locks."""

import itertools
import math
import os
import string
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeAlias

from dkc._errors import Error
from dkc._gil import keeping_gil, results_keeping_gil
from dkc._header import ffi as ffi
from dkc._types import Duration

CData: TypeAlias = Any

lib = ffi.dlopen(str(Path(__file__).with_name("libdkc.so")))

# Longer durations are cut to this, so that infinity is allowed and the result fits into 64 bits.
SECONDS_MAX = 2**32 - 1
# The units of $DKC_TIMEOUT, as in `dkc` and libdkc.
UNIT_SECONDS = {"ms": 0.001, "": 1, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}

# The pauses of a call that lets others pass.
PAUSE_SECONDS_MIN = 0.02
PAUSE_SECONDS_MAX = 1.0
LAST_CHANCE_SECONDS: float = lib.DKC_LAST_CHANCE_US / 1e6

tags = itertools.count(1)
"""Tags are unique in the process, and a child goes on after its parent's."""


def library_version() -> str:
    """The version of libdkc, which is also that of this package."""
    number = lib.dkc_version()
    return f"{number // 1_000_000}.{number // 1_000 % 1_000}.{number % 1_000}"


def integer(name: str, number: int) -> int:
    """Checks the type of an argument. cffi would refuse the same values, but without naming the argument."""
    if isinstance(number, float) or not (hasattr(number, "__int__") or hasattr(number, "__index__")):
        raise TypeError(f"{name} must be an integer, not {number!r}")
    return number


def total_seconds(name: str, duration: Duration) -> float:
    """Converts a duration of any sign and length."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if not hasattr(duration, "__float__"):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {duration!r}")
    return duration


def seconds(name: str, duration: Duration) -> float:
    """Converts a duration. Refuses 0, which the library would take for its default."""
    value = total_seconds(name, duration)
    if not value > 0:
        raise ValueError(f"{name} must be positive, not {duration!r}")
    return min(value, SECONDS_MAX)


def client_timeout(timeout: Duration | None) -> float:
    """The seconds of a client's timeout: the argument, $DKC_TIMEOUT, or 15. The drivers need it to wait for room."""
    if timeout is not None:
        return seconds("timeout", timeout)
    text = os.environ.get("DKC_TIMEOUT") or "15"
    number = text.rstrip(string.ascii_letters)
    try:
        return seconds("DKC_TIMEOUT", float(number) * UNIT_SECONDS[text.removeprefix(number)])
    except (KeyError, ValueError):
        raise ValueError(f"DKC_TIMEOUT is {text!r}; expected a time such as 0.5, 500ms or 5s") from None


def c_string(name: str, text: str | None) -> CData:
    """Converts a string. Refuses those that the library would cut short, or take for its default."""
    if text is None:
        return ffi.NULL
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a str, not {type(text).__name__}")
    if not text or "\0" in text:
        raise ValueError(f"{name} must not be empty or contain a NUL byte")
    return ffi.new("char[]", text.encode("utf-8", "surrogateescape"))


def read_string(pointer: CData) -> str:
    """Copies a string of the library."""
    return str(ffi.string(pointer), "utf-8", "replace")


@dataclass(frozen=True, slots=True)
class Options:
    """The arguments of a client."""

    endpoints: str | Sequence[str] | None
    credentials: str | os.PathLike[str] | None
    credentials_text: str | None = field(repr=False)
    token: str | None = field(repr=False)
    name: str | None
    timeout: float
    requests_max: int | None


@dataclass(slots=True)
class Request:
    """A call of a function that submits.

    A pointer in a cffi struct does not keep its memory alive, and neither does a pointer that is read from one. So the
    request holds the owner of all memory that its structs point to.

    Attributes:
        namespace: Owns `options.namespace_name`.
        buffers: Owns what the structs in `arguments` point to.
    """

    function: Callable[..., int]
    arguments: tuple[CData, ...]
    options: CData
    namespace: CData
    timeout: float
    buffers: object = None

    def pause(self, deadline: float) -> float:
        """The seconds for which it lets others pass, after DKC_WOULD_WAIT. They end in time for its last chance."""
        left = deadline - time.monotonic()
        return min(self.timeout - left + PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX, left - LAST_CHANCE_SECONDS)


@dataclass(slots=True)
class Reply:
    """A copy of a `dkc_result`. Columns that it lacks are empty."""

    status: int
    text: str = ""
    code: int = 0
    request_id: str | None = None
    counts: Sequence[int] = ()
    codes: bytes = b""
    ttls_ms: Sequence[int] = ()
    added: Sequence[int] = ()
    keys: bytes = b""
    ends: Sequence[int] = ()
    errors: Sequence[int] = ()
    fate: int = 0
    refused: int = 0
    minimum: int = 0
    maximum: int = 0
    resets_at: int = 0
    since: int = 0
    rank: int = 0
    ranks: Sequence[int] = ()
    cursor: str | None = None
    starts: Sequence[int] = ()
    utc_offsets: Sequence[int] = ()
    settings: Sequence[tuple[Any, ...]] = ()
    duplicates: bytes = b""
    waits_ms: Sequence[int] = ()
    held: Sequence[int] = ()
    states: bytes = b""
    limits: Sequence[int] = ()
    key_indexes: bytes = b""
    handles: Sequence[str] = ()
    deadlines: Sequence[int] = ()


CLOSED = Reply(lib.DKC_FAILED, "the client is closed")
ABANDONED = Reply(lib.DKC_UNKNOWN, "the client was closed before the reply arrived")
QUEUE_TIMEOUT = Reply(lib.DKC_UNREACHABLE, "not sent: too many other requests were in flight until the timeout")


def copy_result(result: CData) -> Reply:
    """Copies a result, which is valid only until the next call."""
    reply = Reply(result.status)
    if count := result.count:
        reply.counts = ffi.unpack(result.counts, count)
        reply.codes = ffi.buffer(result.codes, count)[:]
        reply.since, reply.rank = result.since, result.rank
        if result.starts:
            reply.starts = ffi.unpack(result.starts, count)
            reply.utc_offsets = ffi.unpack(result.utc_offsets, count) if result.utc_offsets else [0] * count
        if result.ranks:
            reply.ranks = ffi.unpack(result.ranks, count)
        if result.duplicates:
            reply.duplicates = ffi.buffer(result.duplicates, count)[:]
        if result.held:
            reply.held = ffi.unpack(result.held, count)
            reply.states = ffi.buffer(result.states, count)[:] if result.states else b""
        if result.limits:
            reply.limits = ffi.unpack(result.limits, count)
        if result.ttls_ms:
            reply.ttls_ms = ffi.unpack(result.ttls_ms, count)
            reply.waits_ms = ffi.unpack(result.waits_ms, count) if result.waits_ms else ()
        if result.handles:
            reply.handles = [read_string(result.handles + row * lib.DKC_HANDLE_BYTES) for row in range(count)]
            reply.deadlines = ffi.unpack(result.deadlines, count)
        if result.added:
            reply.added = ffi.unpack(result.added, count)
        if result.keys:
            reply.ends = ffi.unpack(result.ends, count)
            reply.keys = ffi.buffer(result.keys, reply.ends[-1])[:]
            reply.errors = ffi.unpack(result.errors, count) if result.errors else ()
            reply.cursor = read_string(result.cursor) if result.cursor else None
            if result.period_seconds:
                reply.settings = copy_settings(result)
    else:
        reply.fate, reply.refused = result.fate, result.refused
        reply.cursor = read_string(result.cursor) if result.cursor else None
    if reply.status:
        reply.code, reply.text = result.code, read_string(result.text)
        reply.request_id = read_string(result.request_id) if result.request_id else None
        reply.minimum, reply.maximum, reply.resets_at = result.minimum, result.maximum, result.resets_at
        reply.key_indexes = ffi.buffer(result.key_indexes, count)[:] if result.key_indexes else b""
    return reply


def copy_settings(result: CData) -> list[tuple[Any, ...]]:
    """Copies the rows of a list of namespaces."""
    columns: tuple[CData, ...]
    columns = (result.period_seconds, result.periods_kept, result.minimums, result.maximums, result.units)
    columns += (result.closed_through, result.reopened, result.id_ttl_seconds, result.roles, result.one_shard)
    ends = itertools.pairwise([0, *ffi.unpack(result.zone_ends, result.count)])
    zones = [bytes(result.zones[start:end]).decode() if start < end else None for start, end in ends]
    return list(zip(*(ffi.unpack(column, result.count) for column in columns), zones, strict=True))


class Handle:
    """Owns a `dkc_client`. One thread at a time may use it.

    The garbage collector may close the handle at any time: before a finalizer that still uses it, or in the middle of
    a method. So every method may be called after `close`, and the C client is freed only when no method is running.

    Attributes:
        busy: Whether a thread may be inside the library; the drivers set it. If a forked child finds it set, the C
            client may have been copied in the middle of a call, and must be neither used nor closed.
    """

    def __init__(self, options: Options) -> None:
        self._client: CData = None
        self._is_closed = False
        self._is_in_call = False
        self._keeps_gil = False
        self.busy = False
        if options.credentials is not None:
            # A child may open the file again, in another working directory.
            options = replace(options, credentials=Path(options.credentials).absolute())
        self._options = options
        endpoints = options.endpoints
        texts = {
            "endpoints": endpoints if endpoints is None or isinstance(endpoints, str) else ",".join(endpoints),
            "credentials": None if options.credentials is None else os.fspath(options.credentials),
            "credentials_text": options.credentials_text,
            "token": options.token,
            "name": options.name,
        }
        if options.requests_max is not None and integer("requests_max", options.requests_max) < 1:
            raise ValueError(f"requests_max must be positive, not {options.requests_max}")
        fields = {name: c_string(name, text) for name, text in texts.items()}
        fields |= {"size": ffi.sizeof("dkc_options"), "requests_max": options.requests_max or 0}
        fields["timeout_us"] = math.ceil(options.timeout * 1e6)
        opened = ffi.new("dkc_client **")
        status = lib.dkc_open(ffi.new("dkc_options *", fields), opened)
        self._client = opened[0]
        if status:
            text = read_string(lib.dkc_error(self._client).text)
            self.close()
            raise ValueError(text) if status == lib.DKC_USAGE else Error(text)
        self._results: Iterator[CData] = map(lib.dkc_next, itertools.repeat(self._client), itertools.repeat(0))
        self._undelivered: list[CData] = []

    def __reduce__(self) -> tuple[type["Handle"], tuple[Options]]:
        # The copy is a new client. Two processes that shared a session would lose increments.
        return Handle, (self._options,)

    def __del__(self) -> None:
        if not self.busy:
            self.close()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._is_closed

    @property
    def is_usable(self) -> bool:
        """Whether the handle is open, and the caller is no finalizer that has interrupted one of its methods."""
        return not (self._is_closed or self._is_in_call)

    def close(self) -> None:
        """Frees the C client, at the latest when the running method returns."""
        self._is_closed = True
        if not self._is_in_call:
            client, self._client = self._client, None
            if client is not None:
                lib.dkc_close(client)

    def _end_call(self) -> None:
        self._is_in_call = False
        if self._is_closed:
            self.close()

    def keep_gil(self) -> None:
        """From now on, submitting and draining do not release the GIL."""
        if not self._keeps_gil and not self._is_closed:
            self._results = results_keeping_gil(lib.dkc_next, self._client)
            self._keeps_gil = True

    def after_fork(self) -> "Handle":
        """The handle for a forked child. The library itself replaces the connections of an inherited one."""
        if self.closed:
            self.busy = False
        return Handle(self._options) if self.busy else self

    def fileno(self) -> int:
        """The descriptor that is readable when `drain` has work."""
        try:
            self._is_in_call = True
            if self._is_closed:
                raise Error(CLOSED.text)
            descriptor: int = lib.dkc_fd(self._client)
            if descriptor < 0:
                raise Error(read_string(lib.dkc_error(self._client).text))
            return descriptor
        finally:
            self._end_call()

    def submit(self, request: Request, tag: int, deadline: float | None = None) -> Reply | None:
        """Submits a request. A `deadline` replaces its timeout. Returns a reply only if it was not accepted."""
        timeout = request.timeout if deadline is None else deadline - time.monotonic()
        if timeout <= 0:
            return QUEUE_TIMEOUT
        request.options.timeout_us = math.ceil(timeout * 1e6)
        try:
            self._is_in_call = True
            if self._is_closed:
                return CLOSED
            function = keeping_gil(request.function) if self._keeps_gil else request.function
            if function(self._client, *request.arguments, request.options, tag):
                return copy_result((keeping_gil(lib.dkc_error) if self._keeps_gil else lib.dkc_error)(self._client))
            return None
        finally:
            self._end_call()

    def cancel(self, tag: int) -> None:
        """Ends a request. The next `drain` delivers its result."""
        try:
            self._is_in_call = True
            if not self._is_closed:
                lib.dkc_cancel(self._client, tag)
        finally:
            self._end_call()

    @property
    def interrupted(self) -> bool:
        """Whether an exception has ended `drain`. Then `drain` must be the next call, or a result is lost."""
        return bool(self._undelivered)

    def drain(self, deliver: Callable[[int, Reply], None]) -> None:
        """Does the I/O, and delivers all results. After an interruption, one may be delivered twice.

        KeyboardInterrupt can be raised between any two bytecodes, and the result at hand may be another thread's. So
        it is taken and stored in one step that runs no bytecode, and is removed only after its delivery.
        """
        undelivered = self._undelivered
        try:
            self._is_in_call = True
            while not self._is_closed:
                if not undelivered:
                    undelivered.extend(itertools.islice(self._results, 1))
                result = undelivered[0]
                if result:
                    deliver(result.tag, copy_result(result))
                undelivered.clear()
                if not result:
                    return
        finally:
            self._end_call()
