"""The operations of increments with event ids."""

import math
from array import array
from collections.abc import Iterable
from itertools import accumulate

from dkc import _operations as operations
from dkc._errors import Code, Error, Unreachable
from dkc._native import Reply, Request, ffi, integer, lib, read_string, seconds
from dkc._operations import Operation
from dkc._types import Counted, Duration, Event

IDS_TYPE = ffi.typeof("dkc_event_ids *")
IDS_SIZE = ffi.sizeof("dkc_event_ids")


def with_events(
    request: Request, keys: list[bytes], deltas: "array[int]", ids: list[bytes], ttl: Duration | None
) -> Request:
    """Makes a batch and its ids the arguments of a request."""
    operations.with_keys(request, b"".join(keys), list(map(len, keys)), deltas)
    data, ends = ffi.from_buffer(b"".join(ids)), ffi.new("uint32_t[]", list(accumulate(map(len, ids))))
    ttl_seconds = 0 if ttl is None else math.ceil(seconds("id_ttl", ttl))
    request.arguments += (ffi.new(IDS_TYPE, (IDS_SIZE, ttl_seconds, data, ends)),)
    request.buffers = (request.buffers, data, ends)
    return request


def columns(events: Iterable[Event]) -> tuple[list[bytes], "array[int]", list[bytes]]:
    """The keys, the deltas and the ids."""
    keys, deltas, ids = [], array("q"), []
    for key, delta, event_id in events:
        keys.append(operations.encode(key))
        deltas.append(integer("delta", delta))
        ids.append(operations.encode(event_id))
    return keys, deltas, ids


def counted(reply: Reply, index: int) -> Counted:
    """The result of an event that was not refused."""
    return Counted(reply.counts[index], not reply.duplicates[index])


def refusal(reply: Reply, index: int) -> Error:
    """The exception for a refused event of a batch."""
    code = reply.codes[index]
    is_reused = code == Code.OTHER_CONTENT
    text = "the event id was already used with a different delta" if is_reused else read_string(lib.dkc_code_text(code))
    return operations.refusal(reply, index, code, text)


def increment_once(request: Request, event: Event, ttl: Duration | None) -> Operation[Counted]:
    """Returns the result of one event."""
    return counted(operations.checked((yield with_events(request, *columns([event]), ttl))), 0)


def increment_events(request: Request, events: Iterable[Event], ttl: Duration | None) -> Operation[list[Counted]]:
    """Sends events in as many requests as they need, one after another. Stops at a request that fails."""
    keys, deltas, ids = columns(events)
    if not keys:
        return []
    operations.check_lengths("a key", list(map(len, keys)), lib.DKC_KEY_BYTES_MAX)
    operations.check_lengths("an id", list(map(len, ids)), lib.DKC_ID_BYTES_MAX)
    lengths = [len(key) + len(event_id) for key, event_id in zip(keys, ids, strict=True)]
    results: dict[int, Counted] = {}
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
            if code:
                errors[part.start + index] = refusal(reply, index)
            else:
                results[part.start + index] = counted(reply, index)
    if errors:
        raise operations.partial_error(results, errors)
    return list(results.values())
