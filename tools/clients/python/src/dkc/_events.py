"""The operations with event ids: increments, holds, corrections and lookups."""

from array import array
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timezone
from itertools import accumulate, chain
from typing import Any, TypeAlias

from dkc import _operations as operations
from dkc._errors import Code, Error, Unreachable
from dkc._native import CData, Reply, Request, c_string, ffi, integer, lib, read_string
from dkc._operations import Operation
from dkc._types import Counted, Duration, Key, ListedHold, Lookup, Reserved, State, T

IDS_TYPE = ffi.typeof("dkc_event_ids *")
IDS_SIZE = ffi.sizeof("dkc_event_ids")
ALSO_TYPE = ffi.typeof("dkc_also *")
ALSO_SIZE = ffi.sizeof("dkc_also")
STATES: dict[int, State] = {
    lib.DKC_STATE_UNKNOWN: "unknown",
    lib.DKC_STATE_HELD: "held",
    lib.DKC_STATE_COUNTED: "counted",
    lib.DKC_STATE_REFUSED: "refused",
}
AMOUNTS_MIN = {lib.dkc_reserve: 1, lib.dkc_settle: 0}

Columns: TypeAlias = tuple[list[bytes], "array[int]", list[bytes], dict[int, list[bytes]]]
"""Keys, deltas, ids, and the linked keys by the position of their call."""

Releases: TypeAlias = Iterable[tuple[Key, str | bytes] | tuple[Key, str | bytes, Sequence[Key]]]
"""Keys with ids, and optionally with their linked keys."""


def packed(texts: list[bytes]) -> tuple[CData, CData]:
    """The bytes and the ends of keys or ids, as the library takes them."""
    return ffi.from_buffer(b"".join(texts)), ffi.new("uint32_t[]", list(accumulate(map(len, texts))))


def with_events(
    request: Request, keys: list[bytes], deltas: "array[int]", ids: list[bytes], ttl: Duration | None
) -> Request:
    """Makes a batch and its ids the arguments of a request."""
    operations.with_keys(request, b"".join(keys), list(map(len, keys)), deltas)
    data, ends = packed(ids)
    ttl_seconds = 0 if ttl is None else operations.id_ttl_seconds(ttl)
    request.arguments += (ffi.new(IDS_TYPE, (IDS_SIZE, ttl_seconds, data, ends)),)
    request.buffers = (request.buffers, data, ends)
    return request


def link(request: Request, also: dict[int, list[bytes]], calls: int) -> None:
    """Adds linked keys to a request that has its batch."""
    keys = list(chain.from_iterable(also.values()))
    columns = (*packed(keys), ffi.new("uint32_t[]", [len(also.get(call, ())) for call in range(calls)]))
    request.options.also = linked = ffi.new(ALSO_TYPE, (ALSO_SIZE, len(keys), *columns))
    request.buffers = (request.buffers, linked, columns)


def linked_keys(also: Iterable[Key]) -> tuple[Key, ...]:
    """Refuses a lone key, which would pass for a key per character."""
    if isinstance(also, str | bytes):
        raise TypeError("also takes a list of keys, not a single one")
    return tuple(also)


def columns(events: Iterable[tuple[Any, ...]], name: str = "delta") -> Columns:
    """The columns of tuples like `Event`. `name` is what the caller's method calls their numbers."""
    keys: list[bytes] = []
    deltas, ids, links = array("q"), [], {}
    for key, delta, event_id, *also in events:
        if also and also != [()] and (linked := linked_keys(*also)):
            links[len(keys)] = list(map(operations.encode, linked))
        keys.append(operations.encode(key))
        deltas.append(integer(name, delta))
        ids.append(operations.encode(event_id))
    return keys, deltas, ids, links


def id_columns(holds: Releases) -> Columns:
    """The columns of releases."""
    return columns((key, 0, *rest) for key, *rest in map(checked_pair, holds))


def lookup_columns(pairs: Iterable[tuple[Key, str | bytes | None]]) -> Columns:
    """The same for lookups. The library takes an empty id for none, so the caller's must not be empty."""
    rows = list(map(checked_pair, pairs))
    if any(event_id in ("", b"") for _, event_id in rows):
        operations.check_lengths("an id", [0], lib.DKC_ID_BYTES_MAX)
    return columns((key, 0, b"" if event_id is None else event_id) for key, event_id in rows)


def checked_pair(pair: T) -> T:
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
    lookup = Lookup(reply.counts[index], reply.held[index], STATES[reply.states[index]])
    if reply.limits:
        lookup.limit = operations.maximum_of(reply.limits[index])
    return lookup


def refusal(reply: Reply, index: int, keys: Sequence[Key]) -> Error:
    """The exception for a refused event of a batch."""
    code = reply.codes[index]
    is_reused = code == Code.OTHER_CONTENT
    text = "the event id was already used with a different delta" if is_reused else read_string(lib.dkc_code_text(code))
    return operations.refusal(reply, index, code, text, keys)


def one(request: Request, row: Columns, read: Callable[[Reply, int], T], ttl: Duration | None = None) -> Operation[T]:
    """Returns the result of one row."""
    keys, deltas, ids, also = row
    with_events(request, keys, deltas, ids, ttl)
    if also:
        link(request, also, 1)
        keys = keys + also[0]
    return read(operations.checked((yield request), *keys), 0)


def release(
    request: Request, key: Key, event_id: str | bytes | None, also: Sequence[Key], handle: str | None
) -> Operation[bool]:
    """Ends a hold by its id or its handle. Returns whether there was one."""
    if event_id is not None and handle is None:
        return (yield from one(request, id_columns([(key, event_id, also)]), released))
    if event_id is not None or handle is None or also:
        raise TypeError("release takes either an id, optionally with also, or a handle")
    request.function = lib.dkc_release_handle
    request.arguments = (*operations.key_arguments(key), c_string("handle", handle))
    return released(operations.checked((yield request)), 0)


def holds(request: Request, key: Key) -> Operation[list[ListedHold]]:
    """Returns the live holds of a key."""
    request.arguments = operations.key_arguments(key)
    reply = operations.checked((yield request))
    deadlines = (datetime.fromtimestamp(deadline, timezone.utc) for deadline in reply.deadlines)
    return list(map(ListedHold, reply.handles, reply.counts, deadlines))


def many(
    request: Request, rows: Columns, read: Callable[[Reply, int], T], ttl: Duration | None = None
) -> Operation[list[T]]:
    """Sends rows in as many requests as they need, one after another. Stops at a request that fails."""
    keys, deltas, ids, also = rows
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
    parts = [part for part, _ in operations.split(lengths, sum(lengths), lib.DKC_EVENT_OVERHEAD_BYTES)]
    # Only the library checks linked keys, so it must see them all before anything is applied.
    for part in [slice(0, len(keys))] if also else parts:
        with_events(request, keys[part], deltas[part], ids[part], ttl)
        if also:
            link(request, also, len(keys))
        reply = yield request
        if not reply.codes:
            if part.start == 0:
                raise operations.error_of(reply)
            # A ValueError would hide that earlier requests were applied.
            error = Error(reply.text) if reply.status == lib.DKC_USAGE else operations.error_of(reply)
            errors |= dict.fromkeys(range(part.start, part.stop), error)
            errors |= dict.fromkeys(range(part.stop, len(keys)), Unreachable("not sent: an earlier request failed"))
            break
        for index, code in enumerate(reply.codes):
            row = part.start + index
            if code not in operations.SUCCESSES:
                errors[row] = refusal(reply, index, [keys[row], *also.get(row, ())])
            else:
                results[row] = read(reply, index)
    if errors:
        raise operations.partial_error(results, errors)
    return list(results.values())
