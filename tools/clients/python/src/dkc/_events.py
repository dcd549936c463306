"""The operations with event ids: increments, holds and lookups."""

from array import array
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import TypeAlias

from dkc import _operations as operations
from dkc._errors import Code, Error, Unreachable
from dkc._native import Reply, Request, ffi, integer, lib, read_string
from dkc._operations import Operation
from dkc._types import Counted, Duration, Key, Lookup, Reserved, State, T

IDS_TYPE = ffi.typeof("dkc_event_ids *")
IDS_SIZE = ffi.sizeof("dkc_event_ids")
STATES: dict[int, State] = {
    lib.DKC_STATE_UNKNOWN: "unknown",
    lib.DKC_STATE_HELD: "held",
    lib.DKC_STATE_COUNTED: "counted",
    lib.DKC_STATE_REFUSED: "refused",
}
AMOUNTS_MIN = {lib.dkc_reserve: 1, lib.dkc_settle: 0}

Columns: TypeAlias = tuple[list[bytes], "array[int]", list[bytes]]
"""Keys, deltas and ids."""


def with_events(
    request: Request, keys: list[bytes], deltas: "array[int]", ids: list[bytes], ttl: Duration | None
) -> Request:
    """Makes a batch and its ids the arguments of a request."""
    operations.with_keys(request, b"".join(keys), list(map(len, keys)), deltas)
    data, ends = ffi.from_buffer(b"".join(ids)), ffi.new("uint32_t[]", list(accumulate(map(len, ids))))
    ttl_seconds = 0 if ttl is None else operations.id_ttl_seconds(ttl)
    request.arguments += (ffi.new(IDS_TYPE, (IDS_SIZE, ttl_seconds, data, ends)),)
    request.buffers = (request.buffers, data, ends)
    return request


def columns(events: Iterable[tuple[Key, int, str | bytes]], name: str = "delta") -> Columns:
    """The columns of events. `name` is what the caller's method calls their numbers."""
    keys, deltas, ids = [], array("q"), []
    for key, delta, event_id in events:
        keys.append(operations.encode(key))
        deltas.append(integer(name, delta))
        ids.append(operations.encode(event_id))
    return keys, deltas, ids


def id_columns(pairs: Iterable[tuple[Key, str | bytes]]) -> Columns:
    """The columns of keys with ids."""
    return columns((key, 0, event_id) for key, event_id in map(checked_pair, pairs))


def lookup_columns(pairs: Iterable[tuple[Key, str | bytes | None]]) -> Columns:
    """The same for lookups. The library takes an empty id for none, so the caller's must not be empty."""
    rows = list(map(checked_pair, pairs))
    if any(event_id in ("", b"") for _, event_id in rows):
        operations.check_lengths("an id", [0], lib.DKC_ID_BYTES_MAX)
    return columns((key, 0, b"" if event_id is None else event_id) for key, event_id in rows)


def checked_pair(pair: tuple[Key, T]) -> tuple[Key, T]:
    """Refuses a lone key, which would pass for a key and an id if it had two characters."""
    if isinstance(pair, str | bytes):
        raise TypeError("expected pairs of a key and an id, not keys")
    return pair


def counted(reply: Reply, index: int) -> Counted:
    """The result of an event that was not refused."""
    return Counted(reply.counts[index], not reply.duplicates[index])


def reserved(reply: Reply, index: int) -> Reserved:
    """The result of a reserve that was not refused."""
    return Reserved(reply.counts[index], reply.held[index], STATES[reply.states[index]])


def released(reply: Reply, index: int) -> bool:
    """Whether a release has ended a hold."""
    return reply.codes[index] != Code.NO_KEY


def found(reply: Reply, index: int) -> Lookup:
    """The result of a lookup."""
    return Lookup(reply.counts[index], reply.held[index], STATES[reply.states[index]])


def refusal(reply: Reply, index: int) -> Error:
    """The exception for a refused event of a batch."""
    code = reply.codes[index]
    is_reused = code == Code.OTHER_CONTENT
    text = "the event id was already used with a different delta" if is_reused else read_string(lib.dkc_code_text(code))
    return operations.refusal(reply, index, code, text)


def one(request: Request, row: Columns, read: Callable[[Reply, int], T], ttl: Duration | None = None) -> Operation[T]:
    """Returns the result of one row."""
    return read(operations.checked((yield with_events(request, *row, ttl))), 0)


def many(
    request: Request, rows: Columns, read: Callable[[Reply, int], T], ttl: Duration | None = None
) -> Operation[list[T]]:
    """Sends rows in as many requests as they need, one after another. Stops at a request that fails."""
    keys, deltas, ids = rows
    if not keys:
        return []

    # The library would find a bad row only after earlier requests were applied.
    operations.check_lengths("a key", list(map(len, keys)), lib.DKC_KEY_BYTES_MAX)
    is_lookup = request.function is lib.dkc_lookup
    operations.check_lengths("an id", [len(event_id) or is_lookup for event_id in ids], lib.DKC_ID_BYTES_MAX)
    if (least := AMOUNTS_MIN.get(request.function)) is not None and min(deltas) < least:
        raise ValueError(f"an amount must be at least {least}, not {min(deltas)}")
    lengths = [len(key) + len(event_id) for key, event_id in zip(keys, ids, strict=True)]
    results: dict[int, T] = {}
    errors: dict[int, Error] = {}
    for part, _ in operations.split(lengths, sum(lengths), lib.DKC_EVENT_OVERHEAD_BYTES):
        reply = yield with_events(request, keys[part], deltas[part], ids[part], ttl)
        if not reply.codes:
            if part.start == 0:
                raise operations.error_of(reply)
            # A ValueError would hide that earlier requests were applied.
            error = Error(reply.text) if reply.status == lib.DKC_USAGE else operations.error_of(reply)
            errors |= dict.fromkeys(range(part.start, part.stop), error)
            errors |= dict.fromkeys(range(part.stop, len(keys)), Unreachable("not sent: an earlier request failed"))
            break
        for index, code in enumerate(reply.codes):
            if code not in operations.SUCCESSES:
                errors[part.start + index] = refusal(reply, index)
            else:
                results[part.start + index] = read(reply, index)
    if errors:
        raise operations.partial_error(results, errors)
    return list(results.values())
