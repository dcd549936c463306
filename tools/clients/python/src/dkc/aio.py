"""The client for asyncio. It has the methods of the blocking client, `dkc.Client`, as coroutines.

async with dkc.aio.Client("db1:7400") as client:
    await client.increment("apples", 3)
"""

import os
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from datetime import date, datetime
from types import EllipsisType

from dkc import _events
from dkc import _operations as operations
from dkc._event_loop import Driver
from dkc._native import Handle, Options, client_timeout, lib
from dkc._operations import Scope
from dkc._types import (
    CalendarUnit,
    Capped,
    Counted,
    Decision,
    Duration,
    Event,
    HoldFields,
    K,
    Key,
    ListedHold,
    Lookup,
    Ranked,
    Reserved,
    Resolved,
    Settings,
    Trend,
    Usage,
)

__all__ = ["Client", "Hold", "Namespace"]


class Namespace:
    """A set of counters, as `dkc.Namespace` is. Get one from `Client.namespace`."""

    def __init__(self, driver: Driver, scope: Scope) -> None:
        self._driver = driver
        self._scope = scope

    def at(self, when: datetime | date | float) -> "Namespace":
        """Returns the counters of the period that contains this time, for reading or writing.

        See `dkc.Namespace.at`.
        """
        return Namespace(self._driver, self._scope.at(when))

    async def increment(
        self,
        key: Key,
        delta: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Adds to a count, and returns the new count.

        See `dkc.Namespace.increment`.
        """
        request = self._scope.request(lib.dkc_increment, timeout, minimum, maximum, ttl)
        return await self._driver.run(operations.increment(request, key, delta))

    async def increment_capped(
        self,
        key: Key,
        delta: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        timeout: Duration | None = None,
    ) -> Capped:
        """Adds as much of `delta` as the bounds allow. Returns the new count, and what was added.

        See `dkc.Namespace.increment_capped`.
        """
        request = self._scope.request(lib.dkc_increment, timeout, minimum, maximum, flags=lib.DKC_SATURATE)
        return await self._driver.run(operations.increment_capped(request, key, delta))

    async def increment_many(
        self,
        deltas: Mapping[K, int],
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> dict[K, int]:
        """Adds to many counts, as `increment` does, and returns the new counts.

        See `dkc.Namespace.increment_many`.
        """
        request = self._scope.request(lib.dkc_increment, timeout, minimum, maximum, ttl)
        return await self._driver.run(operations.increment_many(request, deltas))

    async def increment_once(
        self,
        key: Key,
        delta: int = 1,
        *,
        id: str | bytes,
        also: Sequence[Key] = (),
        minimum: int | None = None,
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Counted:
        """Adds to a count, once for this event id. Returns the current count, and whether the event is new.

        See `dkc.Namespace.increment_once`.
        """
        request = self._scope.request(lib.dkc_increment_once, timeout, minimum, maximum)
        return await self._driver.run(
            _events.one(request, _events.columns([(key, delta, id, also)]), _events.counted, id_ttl)
        )

    async def increment_events(
        self,
        events: Iterable[Event],
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[Counted]:
        """Applies events of one period, as `increment_once` does. Returns their results in the same order.

        See `dkc.Namespace.increment_events`.
        """
        request = self._scope.request(lib.dkc_increment_once, timeout, minimum, maximum)
        return await self._driver.run(_events.many(request, _events.columns(events), _events.counted, id_ttl))

    async def reserve(
        self,
        key: Key,
        amount: int,
        *,
        id: str | bytes,
        ttl: Duration,
        also: Sequence[Key] = (),
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Reserved:
        """Holds an amount against the key's maximum, until `settle`, `release` or the end of the TTL.

        See `dkc.Namespace.reserve`.
        """
        request = self._scope.request(lib.dkc_reserve, timeout, maximum=maximum, ttl=ttl)
        row = _events.columns([(key, amount, id, also)], "amount")
        return await self._driver.run(_events.one(request, row, _events.reserved, id_ttl))

    async def hold(
        self,
        key: Key,
        amount: int,
        *,
        id: str | bytes,
        ttl: Duration,
        also: Sequence[Key] = (),
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> "Hold":
        """Like `reserve`, but the result remembers the keys, the id and the time, and can settle or release them.

        See `dkc.Namespace.hold`.
        """
        also = _events.linked_keys(also)
        reserved = await self.reserve(
            key, amount, id=id, ttl=ttl, also=also, maximum=maximum, id_ttl=id_ttl, timeout=timeout
        )
        return Hold(key, also, id, reserved, self, id_ttl)

    async def reserve_many(
        self,
        events: Iterable[Event],
        *,
        ttl: Duration,
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[Reserved]:
        """Holds the delta of each event, as `reserve` does. Returns the results in the same order.

        See `dkc.Namespace.reserve_many`.
        """
        request = self._scope.request(lib.dkc_reserve, timeout, maximum=maximum, ttl=ttl)
        return await self._driver.run(
            _events.many(request, _events.columns(events, "amount"), _events.reserved, id_ttl)
        )

    async def settle(
        self,
        key: Key,
        amount: int,
        *,
        id: str | bytes,
        also: Sequence[Key] = (),
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Counted:
        """Ends the hold of an id, and counts the true amount once. Returns the count, and whether it was counted now.

        See `dkc.Namespace.settle`.
        """
        request = self._scope.request(lib.dkc_settle, timeout)
        row = _events.columns([(key, amount, id, also)], "amount")
        return await self._driver.run(_events.one(request, row, _events.counted, id_ttl))

    async def settle_many(
        self, events: Iterable[Event], *, id_ttl: Duration | None = None, timeout: Duration | None = None
    ) -> list[Counted]:
        """Counts the delta of each event, as `settle` does. Results and errors are as in `increment_events`."""
        request = self._scope.request(lib.dkc_settle, timeout)
        return await self._driver.run(_events.many(request, _events.columns(events, "amount"), _events.counted, id_ttl))

    async def release(
        self,
        key: Key,
        *,
        id: str | bytes | None = None,
        also: Sequence[Key] = (),
        handle: str | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Ends the hold of an id without counting. Returns whether there was one. The id can be used again.

        See `dkc.Namespace.release`.
        """
        request = self._scope.request(lib.dkc_release, timeout)
        return await self._driver.run(_events.release(request, key, id, also, handle))

    async def release_many(self, holds: _events.Releases, *, timeout: Duration | None = None) -> list[bool]:
        """Calls `release` for each `(key, id)` or `(key, id, also)`. The results are as in `increment_events`."""
        request = self._scope.request(lib.dkc_release, timeout)
        return await self._driver.run(_events.many(request, _events.id_columns(holds), _events.released))

    async def lookup(self, key: Key, *, id: str | bytes | None = None, timeout: Duration | None = None) -> Lookup:
        """Returns a key's count, holds and limit, and what became of an event id. The read is linearizable."""
        request = self._scope.request(lib.dkc_lookup, timeout)
        return await self._driver.run(_events.one(request, _events.lookup_columns([(key, id)]), _events.found))

    async def lookup_many(
        self, pairs: Iterable[tuple[Key, str | bytes | None]], *, timeout: Duration | None = None
    ) -> list[Lookup]:
        """Calls `lookup` for pairs of a key and an id or None. Returns the results in the same order."""
        request = self._scope.request(lib.dkc_lookup, timeout)
        return await self._driver.run(_events.many(request, _events.lookup_columns(pairs), _events.found))

    async def holds(self, key: Key, *, timeout: Duration | None = None) -> list[ListedHold]:
        """Returns the live holds of a key. Pass a hold's `handle` to `release` to end it."""
        return await self._driver.run(_events.holds(self._scope.request(lib.dkc_holds, timeout), key))

    async def usage(
        self, prefix: Key = "", *, above: int | None = None, groups: bool = False, timeout: Duration | None = None
    ) -> list[Usage]:
        """Returns the keys of a metered namespace with their limits. Those closest to their limits come first.

        See `dkc.Namespace.usage`.
        """
        request = self._scope.request(lib.dkc_usage, timeout, flags=lib.DKC_GROUPS if groups else 0)
        return await self._driver.run(operations.usage(request, prefix, above))

    async def correct(
        self, key: Key, amount: int, *, id: str | bytes, also: Sequence[Key] = (), timeout: Duration | None = None
    ) -> Counted:
        """Adds any amount once per id, whatever the bounds and limits are, and even in a closed period.

        See `dkc.Namespace.correct`.
        """
        row = _events.columns([(key, amount, id, also)], "amount")
        return await self._driver.run(_events.one(self._scope.request(lib.dkc_correct, timeout), row, _events.counted))

    async def erase(self, key: Key, *, timeout: Duration | None = None) -> int:
        """Removes a key and those below `KEY/` from all periods, even closed ones, with holds, limits and top-ups.

        See `dkc.Namespace.erase`.
        """
        return await self._driver.run(operations.erase(self._scope.request(lib.dkc_erase, timeout), key))

    async def throttle(
        self,
        key: Key,
        *,
        rate: int,
        per: Duration = 1,
        burst: int,
        cost: int = 1,
        force: bool = False,
        timeout: Duration | None = None,
    ) -> Decision:
        """Takes tokens from a token bucket, if it has enough. The result says whether they were taken.

        See `dkc.Namespace.throttle`.
        """
        request = self._scope.request(lib.dkc_throttle, timeout)
        return await self._driver.run(operations.throttle(request, key, rate, per, burst, cost, force))

    async def get(self, key: Key, *, local: bool = False, timeout: Duration | None = None) -> int | None:
        """Returns a count, or None if the key does not exist.

        See `dkc.Namespace.get`.
        """
        request = self._scope.request(lib.dkc_get, timeout, flags=lib.DKC_LOCAL if local else 0)
        return await self._driver.run(operations.one_key(request, key))

    async def get_many(
        self, keys: Iterable[K], *, local: bool = False, timeout: Duration | None = None
    ) -> dict[K, int | None]:
        """Returns the count of each key, as `get` does."""
        request = self._scope.request(lib.dkc_get, timeout, flags=lib.DKC_LOCAL if local else 0)
        return await self._driver.run(operations.each_key(request, operations.distinct(keys)))

    async def top(
        self,
        k: int = 10,
        *,
        offset: int = 0,
        periods: int | None = None,
        local: bool = False,
        timeout: Duration | None = None,
    ) -> list[tuple[str, int]]:
        """Returns the `k` keys with the highest counts, highest first. `k` can be up to 10,000.

        See `dkc.Namespace.top`.
        """
        request = self._scope.request(lib.dkc_top, timeout, flags=lib.DKC_LOCAL if local else 0)
        return await self._driver.run(operations.top(request, k, offset, periods))

    async def series(self, key: Key, *, periods: int, timeout: Duration | None = None) -> list[tuple[datetime, int]]:
        """Returns the start of each period and the key's count in it, oldest first.

        See `dkc.Namespace.series`.
        """
        return await self._driver.run(operations.series(self._scope.request(lib.dkc_series, timeout), key, periods))

    async def rank(self, key: Key, *, timeout: Duration | None = None) -> int | None:
        """Returns the position of a key in `top`, from 1, or None if the key does not exist.

        See `dkc.Namespace.rank`.
        """
        return await self._driver.run(operations.rank(self._scope.request(lib.dkc_rank, timeout), key))

    async def ranks(self, keys: Iterable[K], *, timeout: Duration | None = None) -> dict[K, int | None]:
        """Returns the position of each key, as `rank` does.

        See `dkc.Namespace.ranks`.
        """
        request = self._scope.request(lib.dkc_ranks, timeout)
        return await self._driver.run(operations.ranks(request, operations.distinct(keys)))

    async def around(self, key: Key, n: int, *, timeout: Duration | None = None) -> list[Ranked]:
        """Returns a key and up to `n` keys on either side of it in `top`, or nothing if the key does not exist.

        See `dkc.Namespace.around`.
        """
        return await self._driver.run(operations.around(self._scope.request(lib.dkc_around, timeout), key, n))

    async def count_keys(
        self, *, minimum: int | None = None, maximum: int | None = None, timeout: Duration | None = None
    ) -> int:
        """Returns how many keys have a count from `minimum` to `maximum`. A bound that is not given is open.

        See `dkc.Namespace.count_keys`.
        """
        request = self._scope.request(lib.dkc_count_keys, timeout, minimum, maximum)
        return await self._driver.run(operations.count_keys(request))

    async def items(
        self, prefix: Key = "", *, groups: bool = False, timeout: Duration | None = None
    ) -> AsyncIterator[tuple[str, int]]:
        """Yields the keys that begin with `prefix`, with their counts, in no particular order.

        See `dkc.Namespace.items`.
        """
        cursor: str | None = None
        while True:
            request = self._scope.request(lib.dkc_list, timeout, flags=lib.DKC_GROUPS if groups else 0)
            rows, cursor = await self._driver.run(operations.page(request, prefix, cursor))
            for row in rows:
                yield row
            if cursor is None:
                return

    async def trending(self, k: int = 10, *, last: Duration, timeout: Duration | None = None) -> list[Trend]:
        """Returns up to `k` keys with the largest increase in the window `last`, which is at most 30 days.

        The list is approximate: a short or empty one does not mean that no other key increased. The start of the
        window is rounded down to a minute, or to an hour or a day if the window is longer than that. Not available in a
        namespace with periods, where `top` gives the exact counts of a period.
        """
        return await self._driver.run(operations.trending(self._scope.request(lib.dkc_top, timeout), k, last))

    async def set(
        self, key: Key, count: int, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> int | None:
        """Sets a count, and replaces or removes its TTL. Returns the previous count, or None for a new key.

        Unlike this method, `dkc set` without `--ttl` keeps the TTL.
        """
        return await self._driver.run(
            operations.one_key(self._scope.request(lib.dkc_set, timeout, ttl=ttl), key, count)
        )

    async def expire(self, key: Key, ttl: Duration | None, *, timeout: Duration | None = None) -> bool:
        """Replaces the TTL of a key; None removes it. Returns whether the key exists."""
        request = self._scope.request(lib.dkc_expire, timeout, ttl=ttl)
        return await self._driver.run(operations.one_key(request, key)) is not None

    async def ttl(self, key: Key, *, timeout: Duration | None = None) -> float | None:
        """Returns the seconds until a key expires: `math.inf` if it has no TTL, None if it does not exist."""
        return await self._driver.run(operations.ttl(self._scope.request(lib.dkc_get, timeout), key))

    async def delete(self, key: Key, *, timeout: Duration | None = None) -> int | None:
        """Deletes a key. Returns its last count, or None if it did not exist."""
        return await self._driver.run(operations.one_key(self._scope.request(lib.dkc_delete, timeout), key))

    async def delete_many(self, keys: Iterable[K], *, timeout: Duration | None = None) -> dict[K, int | None]:
        """Deletes keys, and returns their last counts. Raises `Partial` if only some were deleted."""
        request = self._scope.request(lib.dkc_delete, timeout)
        return await self._driver.run(operations.each_key(request, operations.distinct(keys)))


class Hold(HoldFields[Namespace]):
    """The result of `hold`. It is true if the amount is held, and only then may the work begin.

    Attributes:
        key: As passed to `hold`, like `also` and `id`.
        reserved: The result of the reservation.
    """

    __slots__ = ()

    async def settle(self, amount: int, *, timeout: Duration | None = None) -> Counted:
        """Ends the hold, and counts the true amount once on all its keys, as `Namespace.settle` does."""
        return await self._period.settle(
            self.key, amount, id=self.id, also=self.also, id_ttl=self._id_ttl, timeout=timeout
        )

    async def release(self, *, timeout: Duration | None = None) -> bool:
        """Ends the hold on all its keys without counting. Returns whether it was still there."""
        return await self._period.release(self.key, id=self.id, also=self.also, timeout=timeout)


class Client(Namespace):
    """An asyncio client of a cluster, with the arguments of `dkc.Client`. It connects at its first call.

    Any number of tasks can share it, and their requests are in flight together. It serves one event loop at a time,
    and can be created before that loop runs, or before a fork. If a task is cancelled, its request may still be
    applied. To learn the outcome of a slow write, pass `timeout` instead of cancelling it.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        credentials: str | os.PathLike[str] | None = None,
        credentials_text: str | None = None,
        token: str | None = None,
        name: str | None = None,
        timeout: Duration | None = None,
        requests_max: int | None = None,
    ) -> None:
        options = Options(endpoints, credentials, credentials_text, token, name, client_timeout(timeout), requests_max)
        super().__init__(Driver(Handle(options)), Scope(options.timeout))

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Closes the connections. Pending calls and all later ones raise an error."""
        self._driver.close()

    def namespace(self, name: str) -> Namespace:
        """Returns a namespace. It shares this client's connections, and its first call checks that it exists."""
        return Namespace(self._driver, self._scope.named(name))

    async def create_namespace(
        self,
        name: str,
        *,
        every: Duration | CalendarUnit | None = None,
        zone: str | None = None,
        keep: int | None = None,
        minimum: int | None = None,
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        metered: bool = False,
        one_shard: bool = False,
        exist_ok: bool = False,
        timeout: Duration | None = None,
    ) -> Namespace:
        """Creates a namespace, and returns it. Also succeeds if it already exists with the same settings.

        See `dkc.Client.create_namespace`.
        """
        scope = self._scope.named(name)
        flags = (lib.DKC_EXIST_OK if exist_ok else 0) | (lib.DKC_METERED if metered else 0)
        flags |= lib.DKC_ONE_SHARD if one_shard else 0
        request = scope.request(lib.dkc_create_namespace, timeout, minimum, maximum, flags=flags)
        await self._driver.run(operations.create_namespace(request, every, zone, keep, id_ttl))
        return Namespace(self._driver, scope)

    async def namespaces(self, *, timeout: Duration | None = None) -> dict[str, Settings]:
        """Returns the settings of each namespace by its name, without the default namespace."""
        return await self._driver.run(operations.namespaces(self._scope.request(lib.dkc_list_namespaces, timeout)))

    async def set_namespace(
        self,
        name: str,
        *,
        keep: int | None = None,
        minimum: int | EllipsisType | None = ...,
        maximum: int | EllipsisType | None = ...,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Changes the given settings of a namespace, and keeps its counts. None removes a bound."""
        request = self._scope.named(name).request(lib.dkc_set_namespace, timeout)
        await self._driver.run(operations.set_namespace(request, keep, minimum, maximum, id_ttl))

    async def close_periods(
        self, name: str, *, through: datetime | date | float, force: bool = False, timeout: Duration | None = None
    ) -> None:
        """Closes the period that contains this time, and all earlier ones. The period must have ended.

        See `dkc.Client.close_periods`.
        """
        close = lib.dkc_force_close_periods if force else lib.dkc_close_periods
        request = self._scope.named(name).at(through).request(close, timeout)
        await self._driver.run(operations.without_result(request))

    async def reopen_period(self, name: str, *, at: datetime | date | float, timeout: Duration | None = None) -> None:
        """Opens one closed period again. The next `close_periods` that covers it closes it."""
        request = self._scope.named(name).at(at).request(lib.dkc_reopen_period, timeout)
        await self._driver.run(operations.without_result(request))

    async def reopen_all_periods(self, name: str, *, timeout: Duration | None = None) -> None:
        """Opens all closed periods of a namespace again."""
        request = self._scope.named(name).request(lib.dkc_reopen_all_periods, timeout)
        await self._driver.run(operations.without_result(request))

    async def clear_namespace(self, name: str, *, timeout: Duration | None = None) -> None:
        """Deletes all keys of a namespace, in all periods."""
        request = self._scope.named(name).request(lib.dkc_clear_namespace, timeout)
        await self._driver.run(operations.without_result(request))

    async def drop_namespace(self, name: str, *, timeout: Duration | None = None) -> None:
        """Removes a namespace with all its keys."""
        request = self._scope.named(name).request(lib.dkc_drop_namespace, timeout)
        await self._driver.run(operations.without_result(request))

    async def resolve(self, request_id: str, *, timeout: Duration | None = None) -> Resolved:
        """Returns the outcome of a write that raised `Unknown`. Whatever has not been applied yet never will be.

        See `dkc.Client.resolve`.
        """
        return await self._driver.run(operations.resolve(self._scope.request(lib.dkc_resolve, timeout), request_id))
