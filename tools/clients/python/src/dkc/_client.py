"""The blocking client."""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import date, datetime
from types import EllipsisType

from dkc import _events
from dkc import _operations as operations
from dkc._native import Handle, Options, client_timeout, lib
from dkc._operations import Scope
from dkc._threads import Driver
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


class Namespace:
    """A set of counters. Get one from `Client.namespace`; the client itself is the default namespace.

    Each method retries until its `timeout`, which defaults to the client's. A write is applied once, however often it
    is retried. Failures raise `Refused`, `Unreachable` or `Unknown`. A write that is refused for memory or disk space
    ends before its timeout if waiting would harm other calls.

    `series`, `ranks`, `items`, `usage`, `holds` and `top` with an offset or periods can make several reads, each with
    the full timeout.
    """

    def __init__(self, driver: Driver, scope: Scope) -> None:
        self._driver = driver
        self._scope = scope

    def at(self, when: datetime | date | float) -> "Namespace":
        """Returns the counters of the period that contains this time, for reading or writing.

        Calls raise `ValueError` if the namespace has no periods. If the period has not begun, but the cluster's clock
        reaches this time within a call's timeout, the call waits.

        Args:
            when: A datetime with a time zone, a Unix time, or a date. A date is in the namespace's zone with
                calendar periods, and otherwise in UTC. Calls raise `ValueError` if it has several periods.
        """
        return Namespace(self._driver, self._scope.at(when))

    def increment(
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

        Args:
            key: The counter. A new one begins at 0.
            delta: What to add; it may be negative.
            minimum: The lowest allowed new count. The default is the namespace's.
            maximum: The highest allowed new count. The default is the namespace's.
            ttl: The time after which the key is deleted. It is set if the key has no TTL and the increment is applied.
            timeout: How long to retry.

        Raises:
            OutOfBounds: The new count would be outside the bounds, so nothing was added.
        """
        request = self._scope.request(lib.dkc_increment, timeout, minimum, maximum, ttl)
        return self._driver.run(operations.increment(request, key, delta))

    def increment_capped(
        self,
        key: Key,
        delta: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        timeout: Duration | None = None,
    ) -> Capped:
        """Adds as much of `delta` as the bounds allow. Returns the new count, and what was added.

        The count never moves against the sign of `delta`, and an inherited bound does not pull it back. A missing
        key counts 0. So a delta of 0 with `minimum=score` keeps the highest score, but with `maximum=lap` it stores 0.
        """
        request = self._scope.request(lib.dkc_increment, timeout, minimum, maximum, flags=lib.DKC_SATURATE)
        return self._driver.run(operations.increment_capped(request, key, delta))

    def increment_many(
        self,
        deltas: Mapping[K, int],
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> dict[K, int]:
        """Adds to many counts, as `increment` does, and returns the new counts.

        The batch is not atomic. One of more than 16,384 keys or 1 MiB is sent in several requests, each with the full
        timeout. All of them are applied to the period in which the call began, as long as that period is retained.

        Raises:
            Partial: Only some keys were applied. Do not resend those.
        """
        request = self._scope.request(lib.dkc_increment, timeout, minimum, maximum, ttl)
        return self._driver.run(operations.increment_many(request, deltas))

    def increment_once(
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

        A duplicate changes nothing, even if another process sends it. So the call is safe to retry after any error.
        In a namespace with periods, give the time of the event with `at`.

        Args:
            key: The counter. An id belongs to its key and period.
            delta: What to add. A duplicate with a different delta raises `Refused` with `Code.OTHER_CONTENT`.
            id: The event id: 1 to 256 bytes.
            also: In a metered namespace, up to 8 more keys of the same group, such as "acme/team:red" for "acme". The
                event counts on all of them, or on none. The key that names the group must be among the call's keys;
                raising a key with a `/` alone raises `Refused` with `Code.OMITS_GROUP`.
            minimum: The lowest allowed new count, instead of the namespace's.
            maximum: The highest allowed new count, instead of the namespace's.
            id_ttl: A new id is kept for at least this long; by default for the namespace's `id_ttl`. An older event
                that may already have been counted raises `Refused` with `Code.TOO_OLD`.
            timeout: How long to retry.

        Raises:
            OutOfBounds: The event was refused, now or at its first delivery.
        """
        request = self._scope.request(lib.dkc_increment_once, timeout, minimum, maximum)
        return self._driver.run(
            _events.one(request, _events.columns([(key, delta, id, also)]), _events.counted, id_ttl)
        )

    def increment_events(
        self,
        events: Iterable[Event],
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[Counted]:
        """Applies events of one period, as `increment_once` does. Returns their results in the same order.

        The batch is not atomic. A large batch is sent in several requests, each with the full timeout. One with
        linked keys must fit in one request: 16,384 keys, and 1 MiB with their ids.

        Raises:
            Partial: Some or all events have an error of their own, such as `OutOfBounds`.
        """
        request = self._scope.request(lib.dkc_increment_once, timeout, minimum, maximum)
        return self._driver.run(_events.many(request, _events.columns(events), _events.counted, id_ttl))

    def reserve(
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

        Do the work only if the result is true. Otherwise the id's event has been counted or refused already. The call
        is safe to retry after any error: repeating it renews the hold, even from another process, so a hold is not a
        lock. In a namespace with periods, give `at` the same time for all steps of one id.

        Args:
            key: The counter. Its count does not change, but every maximum applies to the count plus its holds.
            amount: The estimate; at least 1. Repeating the call with another amount raises `Refused` with
                `Code.OTHER_CONTENT`.
            id: The event id: 1 to 256 bytes. It belongs to its key and period.
            ttl: The hold expires after this time, which is at most 24 hours.
            also: Linked keys, as in `increment_once`. Pass all of them to `settle` or `release` again, or those raise
                `Refused` with `Code.OMITS_HELD_KEY`.
            maximum: The limit for the count plus all holds, instead of the namespace's.
            id_ttl: The one that `settle` will get. A time that is too old for it raises `Refused` with `Code.TOO_OLD`.
            timeout: How long to retry.

        Raises:
            OutOfBounds: The amount does not fit. Nothing is stored, so a later call with this id may succeed.
            PeriodClosed: The period is closed.
        """
        request = self._scope.request(lib.dkc_reserve, timeout, maximum=maximum, ttl=ttl)
        row = _events.columns([(key, amount, id, also)], "amount")
        return self._driver.run(_events.one(request, row, _events.reserved, id_ttl))

    def hold(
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

        Do the work only if the result is true. Otherwise the id's event has been counted or refused already.
        """
        also = _events.linked_keys(also)
        reserved = self.reserve(key, amount, id=id, ttl=ttl, also=also, maximum=maximum, id_ttl=id_ttl, timeout=timeout)
        return Hold(key, also, id, reserved, self, id_ttl)

    def reserve_many(
        self,
        events: Iterable[Event],
        *,
        ttl: Duration,
        maximum: int | None = None,
        id_ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[Reserved]:
        """Holds the delta of each event, as `reserve` does. Returns the results in the same order.

        The batch is not atomic, and is sent as in `increment_events`.

        Raises:
            Partial: Some or all events have an error of their own, such as `OutOfBounds`. The others keep their holds.
        """
        request = self._scope.request(lib.dkc_reserve, timeout, maximum=maximum, ttl=ttl)
        return self._driver.run(_events.many(request, _events.columns(events, "amount"), _events.reserved, id_ttl))

    def settle(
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

        The work is done, so no bound applies: the amount counts in full, even if it is above the estimate or the hold
        is gone. It must not be negative. Otherwise this is `increment_once`, and safe to retry after any error.

        Raises:
            PeriodClosed: The period is closed, and does not know the id.
        """
        request = self._scope.request(lib.dkc_settle, timeout)
        row = _events.columns([(key, amount, id, also)], "amount")
        return self._driver.run(_events.one(request, row, _events.counted, id_ttl))

    def settle_many(
        self, events: Iterable[Event], *, id_ttl: Duration | None = None, timeout: Duration | None = None
    ) -> list[Counted]:
        """Counts the delta of each event, as `settle` does. Results and errors are as in `increment_events`."""
        request = self._scope.request(lib.dkc_settle, timeout)
        return self._driver.run(_events.many(request, _events.columns(events, "amount"), _events.counted, id_ttl))

    def release(
        self,
        key: Key,
        *,
        id: str | bytes | None = None,
        also: Sequence[Key] = (),
        handle: str | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Ends the hold of an id without counting. Returns whether there was one. The id can be used again.

        Instead of `id` and `also`, it takes a `handle` from `holds`. That ends the holds on all keys of their call, and
        needs the `count` permission.
        """
        request = self._scope.request(lib.dkc_release, timeout)
        return self._driver.run(_events.release(request, key, id, also, handle))

    def release_many(self, holds: _events.Releases, *, timeout: Duration | None = None) -> list[bool]:
        """Calls `release` for each `(key, id)` or `(key, id, also)`. The results are as in `increment_events`."""
        request = self._scope.request(lib.dkc_release, timeout)
        return self._driver.run(_events.many(request, _events.id_columns(holds), _events.released))

    def lookup(self, key: Key, *, id: str | bytes | None = None, timeout: Duration | None = None) -> Lookup:
        """Returns a key's count, holds and limit, and what became of an event id. The read is linearizable."""
        request = self._scope.request(lib.dkc_lookup, timeout)
        return self._driver.run(_events.one(request, _events.lookup_columns([(key, id)]), _events.found))

    def lookup_many(
        self, pairs: Iterable[tuple[Key, str | bytes | None]], *, timeout: Duration | None = None
    ) -> list[Lookup]:
        """Calls `lookup` for pairs of a key and an id or None. Returns the results in the same order."""
        request = self._scope.request(lib.dkc_lookup, timeout)
        return self._driver.run(_events.many(request, _events.lookup_columns(pairs), _events.found))

    def holds(self, key: Key, *, timeout: Duration | None = None) -> list[ListedHold]:
        """Returns the live holds of a key. Pass a hold's `handle` to `release` to end it."""
        return self._driver.run(_events.holds(self._scope.request(lib.dkc_holds, timeout), key))

    def usage(
        self, prefix: Key = "", *, above: int | None = None, groups: bool = False, timeout: Duration | None = None
    ) -> list[Usage]:
        """Returns the keys of a metered namespace with their limits. Those closest to their limits come first.

        It misses a key that has only holds, and omits default limits. A period that has ended has no limits.

        Args:
            prefix: Only keys that begin with this.
            above: Only keys whose count and holds together reach this percentage of their limit. In a period that
                has ended, this raises `Refused`.
            groups: Only keys without a `/`.
            timeout: How long to retry each of its reads.
        """
        request = self._scope.request(lib.dkc_usage, timeout, flags=lib.DKC_GROUPS if groups else 0)
        return self._driver.run(operations.usage(request, prefix, above))

    def correct(
        self, key: Key, amount: int, *, id: str | bytes, also: Sequence[Key] = (), timeout: Duration | None = None
    ) -> Counted:
        """Adds any amount once per id, whatever the bounds and limits are, and even in a closed period.

        Otherwise this is `increment_once`. The id is kept as long as its period. It needs the `bill` permission, and is
        audited.
        """
        row = _events.columns([(key, amount, id, also)], "amount")
        return self._driver.run(_events.one(self._scope.request(lib.dkc_correct, timeout), row, _events.counted))

    def erase(self, key: Key, *, timeout: Duration | None = None) -> int:
        """Removes a key and those below `KEY/` from all periods, even closed ones, with holds, limits and top-ups.

        Returns how many counts, limits and top-ups it has removed. Event ids stay. It makes several requests, so after
        any error it may be partly done: call it again. It needs the `bill` permission, and is audited.
        """
        return self._driver.run(operations.erase(self._scope.request(lib.dkc_erase, timeout), key))

    def throttle(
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

        Args:
            key: The bucket. It exists only while it is not full.
            rate: How many tokens it gains in each `per`, at an even rate. For 0.5 per second, use `rate=1, per=2`.
            per: The period of the rate.
            burst: The capacity of the bucket.
            cost: The tokens to take. 0 only checks the bucket, and a negative cost is a refund.
            force: Whether to take the tokens even if the bucket has too few. Later calls wait until that debt is paid.
            timeout: How long to retry. Full memory, an exhausted quota or a full disk ends the call immediately.

        Raises:
            Refused: The key is a counter without a TTL, or the namespace is metered or has periods.
        """
        request = self._scope.request(lib.dkc_throttle, timeout)
        return self._driver.run(operations.throttle(request, key, rate, per, burst, cost, force))

    def get(self, key: Key, *, local: bool = False, timeout: Duration | None = None) -> int | None:
        """Returns a count, or None if the key does not exist.

        The read is linearizable. With `local`, any replica can reply, and the count may be stale.
        """
        request = self._scope.request(lib.dkc_get, timeout, flags=lib.DKC_LOCAL if local else 0)
        return self._driver.run(operations.one_key(request, key))

    def get_many(
        self, keys: Iterable[K], *, local: bool = False, timeout: Duration | None = None
    ) -> dict[K, int | None]:
        """Returns the count of each key, as `get` does."""
        request = self._scope.request(lib.dkc_get, timeout, flags=lib.DKC_LOCAL if local else 0)
        return self._driver.run(operations.each_key(request, operations.distinct(keys)))

    def top(
        self,
        k: int = 10,
        *,
        offset: int = 0,
        periods: int | None = None,
        local: bool = False,
        timeout: Duration | None = None,
    ) -> list[tuple[str, int]]:
        """Returns the `k` keys with the highest counts, highest first. `k` can be up to 10,000.

        With `offset`, that many keys are skipped, so the first one has the rank `offset + 1`. The offset has no limit.

        With `periods`, these are the exact sums over the same periods as in `series`. With evenly spread counts, it has
        to list all keys of those periods. If their sums need more than 64 MiB, it raises `Refused` with
        `Code.TOO_LARGE`.
        """
        request = self._scope.request(lib.dkc_top, timeout, flags=lib.DKC_LOCAL if local else 0)
        return self._driver.run(operations.top(request, k, offset, periods))

    def series(self, key: Key, *, periods: int, timeout: Duration | None = None) -> list[tuple[datetime, int]]:
        """Returns the start of each period and the key's count in it, oldest first.

        The last period is the current one, or that of `at`. A missing key counts 0; an expired period raises `Refused`.
        The start of a calendar period has the UTC offset of the namespace's zone.
        """
        return self._driver.run(operations.series(self._scope.request(lib.dkc_series, timeout), key, periods))

    def rank(self, key: Key, *, timeout: Duration | None = None) -> int | None:
        """Returns the position of a key in `top`, from 1, or None if the key does not exist.

        The rank is exact at any depth.
        """
        return self._driver.run(operations.rank(self._scope.request(lib.dkc_rank, timeout), key))

    def ranks(self, keys: Iterable[K], *, timeout: Duration | None = None) -> dict[K, int | None]:
        """Returns the position of each key, as `rank` does.

        Up to 256 keys take one request, and a call has at most as many keys as a batch.
        """
        request = self._scope.request(lib.dkc_ranks, timeout)
        return self._driver.run(operations.ranks(request, operations.distinct(keys)))

    def around(self, key: Key, n: int, *, timeout: Duration | None = None) -> list[Ranked]:
        """Returns a key and up to `n` keys on either side of it in `top`, or nothing if the key does not exist.

        The key is among them exactly once, even while counts change. `n` can be up to 4,999.
        """
        return self._driver.run(operations.around(self._scope.request(lib.dkc_around, timeout), key, n))

    def count_keys(
        self, *, minimum: int | None = None, maximum: int | None = None, timeout: Duration | None = None
    ) -> int:
        """Returns how many keys have a count from `minimum` to `maximum`. A bound that is not given is open.

        `1 + count_keys(minimum=score + 1)` is a rank that equal scores share.
        """
        request = self._scope.request(lib.dkc_count_keys, timeout, minimum, maximum)
        return self._driver.run(operations.count_keys(request))

    def items(
        self, prefix: Key = "", *, groups: bool = False, timeout: Duration | None = None
    ) -> Iterator[tuple[str, int]]:
        """Yields the keys that begin with `prefix`, with their counts, in no particular order.

        All are from one period, and no key appears twice. After `Refused` with `Code.SCAN_LOST`, start the listing
        again. With `groups`, only keys without a `/` are listed, such as customers without their teams.
        """
        cursor: str | None = None
        while True:
            request = self._scope.request(lib.dkc_list, timeout, flags=lib.DKC_GROUPS if groups else 0)
            rows, cursor = self._driver.run(operations.page(request, prefix, cursor))
            yield from rows
            if cursor is None:
                return

    def trending(self, k: int = 10, *, last: Duration, timeout: Duration | None = None) -> list[Trend]:
        """Returns up to `k` keys with the largest increase in the window `last`, which is at most 30 days.

        The list is approximate: a short or empty one does not mean that no other key increased. The start of the
        window is rounded down to a minute, or to an hour or a day if the window is longer than that. Not available in a
        namespace with periods, where `top` gives the exact counts of a period.
        """
        return self._driver.run(operations.trending(self._scope.request(lib.dkc_top, timeout), k, last))

    def set(self, key: Key, count: int, *, ttl: Duration | None = None, timeout: Duration | None = None) -> int | None:
        """Sets a count, and replaces or removes its TTL. Returns the previous count, or None for a new key.

        Unlike this method, `dkc set` without `--ttl` keeps the TTL.
        """
        return self._driver.run(operations.one_key(self._scope.request(lib.dkc_set, timeout, ttl=ttl), key, count))

    def expire(self, key: Key, ttl: Duration | None, *, timeout: Duration | None = None) -> bool:
        """Replaces the TTL of a key; None removes it. Returns whether the key exists."""
        request = self._scope.request(lib.dkc_expire, timeout, ttl=ttl)
        return self._driver.run(operations.one_key(request, key)) is not None

    def ttl(self, key: Key, *, timeout: Duration | None = None) -> float | None:
        """Returns the seconds until a key expires: `math.inf` if it has no TTL, None if it does not exist."""
        return self._driver.run(operations.ttl(self._scope.request(lib.dkc_get, timeout), key))

    def delete(self, key: Key, *, timeout: Duration | None = None) -> int | None:
        """Deletes a key. Returns its last count, or None if it did not exist."""
        return self._driver.run(operations.one_key(self._scope.request(lib.dkc_delete, timeout), key))

    def delete_many(self, keys: Iterable[K], *, timeout: Duration | None = None) -> dict[K, int | None]:
        """Deletes keys, and returns their last counts. Raises `Partial` if only some were deleted."""
        request = self._scope.request(lib.dkc_delete, timeout)
        return self._driver.run(operations.each_key(request, operations.distinct(keys)))


class Hold(HoldFields[Namespace]):
    """The result of `hold`. It is true if the amount is held, and only then may the work begin.

    Attributes:
        key: As passed to `hold`, like `also` and `id`.
        reserved: The result of the reservation.
    """

    __slots__ = ()

    def settle(self, amount: int, *, timeout: Duration | None = None) -> Counted:
        """Ends the hold, and counts the true amount once on all its keys, as `Namespace.settle` does."""
        return self._period.settle(self.key, amount, id=self.id, also=self.also, id_ttl=self._id_ttl, timeout=timeout)

    def release(self, *, timeout: Duration | None = None) -> bool:
        """Ends the hold on all its keys without counting. Returns whether it was still there."""
        return self._period.release(self.key, id=self.id, also=self.also, timeout=timeout)


class Client(Namespace):
    """A blocking client of a cluster. It connects at its first call.

    One client is enough for a program. Threads can share it, and their requests are in flight together. A forked child
    can use it too, and gets its own connections. So does a pickled copy. A call that waits releases the GIL. Ctrl-C
    ends it; a write may or may not have been applied.

    Args:
        endpoints: One or more servers, as "HOST[:PORT]". The default is $DKC_ENDPOINTS, those in the credentials, or
            127.0.0.1:7400.
        credentials: The path of a credentials file; $DKC_CREDENTIALS by default. With credentials, only TLS is used.
            The client follows the file, so a new CA or token needs no restart.
        credentials_text: The content of such a file, or a CA's certificate in PEM, instead of the path.
        token: A user's token. It overrides the one in the credentials. Without credentials it is sent in plain text.
        name: The name that servers show for this client.
        timeout: How long each call retries, unless it has its own timeout. The default is $DKC_TIMEOUT, or 15 s.
        requests_max: The maximum number of requests in flight. Further calls wait in order, for up to their timeout.
            Each then gets its full timeout again, so that a long queue does not turn outcomes into `Unknown`. Requests
            that are stalled on a lost shard or a quota get half of the slots; beyond that, a call that would stall is
            held back. The default is 1,024, plus 16,384 extra slots for stalled requests.

    Raises:
        ValueError: An argument is invalid.
        Error: The credentials cannot be read.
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

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. Pending calls and all later ones raise an error."""
        self._driver.close()

    def namespace(self, name: str) -> Namespace:
        """Returns a namespace. It shares this client's connections, and its first call checks that it exists."""
        return Namespace(self._driver, self._scope.named(name))

    def create_namespace(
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

        Args:
            name: Its name.
            every: The length of its periods, after which all counts reset. By default they never do.
                "day", "week" (from Monday) and "month" are calendar periods.
            zone: The time zone of calendar periods, such as "Europe/Berlin". The default is UTC.
            keep: The retention: how many past periods stay readable. The default is 12 for months, and otherwise 1.
                Without it, an existing namespace with calendar periods may have any retention.
            minimum: The lowest allowed count of each key.
            maximum: The highest allowed count. With `every`, this makes a rate limiter. Without it, a new metered
                namespace has 0, and an existing one may have any; pass `dkc.UNLIMITED` for no maximum.
            id_ttl: How long event ids are kept if an event gives no `id_ttl`. The default is 24 hours, and the limit
                is 35 days or the retention. Without it, an existing namespace may have any `id_ttl`.
            metered: Whether each key can have its own limit, and calls can link keys. Store a limit with `set` in the
                namespace "NAME:limits", and raise it with `increment_once` in "NAME:topups": for one period, or
                without `every` forever. Without a stored limit, a key has `maximum`. One with a `/` has the default
                of its kind instead, such as the limit of "acme/user:*", or else no limit.
            one_shard: Whether all keys live in one shard, which makes ranks and ranges fast in any cluster. The
                namespace can then use only one core, and one store's share of the memory. Without it, an existing
                namespace may be either. It excludes `metered`.
            exist_ok: Whether an existing namespace may have different bounds, retention, id TTL and zone, which stay
                unchanged. The `manage` permission is then required only if the namespace does not exist.
            timeout: How long to retry.
        """
        scope = self._scope.named(name)
        flags = (lib.DKC_EXIST_OK if exist_ok else 0) | (lib.DKC_METERED if metered else 0)
        flags |= lib.DKC_ONE_SHARD if one_shard else 0
        request = scope.request(lib.dkc_create_namespace, timeout, minimum, maximum, flags=flags)
        self._driver.run(operations.create_namespace(request, every, zone, keep, id_ttl))
        return Namespace(self._driver, scope)

    def namespaces(self, *, timeout: Duration | None = None) -> dict[str, Settings]:
        """Returns the settings of each namespace by its name, without the default namespace."""
        return self._driver.run(operations.namespaces(self._scope.request(lib.dkc_list_namespaces, timeout)))

    def set_namespace(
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
        self._driver.run(operations.set_namespace(request, keep, minimum, maximum, id_ttl))

    def close_periods(
        self, name: str, *, through: datetime | date | float, force: bool = False, timeout: Duration | None = None
    ) -> None:
        """Closes the period that contains this time, and all earlier ones. The period must have ended.

        Writes then raise `PeriodClosed`, except for duplicates of events and the settles of live holds. This call waits
        for these holds. Once it returns, the counts are final. After an error, call it again before you rely on them.

        Args:
            name: The namespace.
            through: A time, as in `Namespace.at`.
            force: End the live holds instead of waiting for them.
            timeout: How long to wait and retry.

        Raises:
            Refused: With `Code.HOLDS_REMAIN` if the timeout came before the last hold ended.
        """
        close = lib.dkc_force_close_periods if force else lib.dkc_close_periods
        request = self._scope.named(name).at(through).request(close, timeout)
        self._driver.run(operations.without_result(request))

    def reopen_period(self, name: str, *, at: datetime | date | float, timeout: Duration | None = None) -> None:
        """Opens one closed period again. The next `close_periods` that covers it closes it."""
        request = self._scope.named(name).at(at).request(lib.dkc_reopen_period, timeout)
        self._driver.run(operations.without_result(request))

    def reopen_all_periods(self, name: str, *, timeout: Duration | None = None) -> None:
        """Opens all closed periods of a namespace again."""
        request = self._scope.named(name).request(lib.dkc_reopen_all_periods, timeout)
        self._driver.run(operations.without_result(request))

    def clear_namespace(self, name: str, *, timeout: Duration | None = None) -> None:
        """Deletes all keys of a namespace, in all periods."""
        request = self._scope.named(name).request(lib.dkc_clear_namespace, timeout)
        self._driver.run(operations.without_result(request))

    def drop_namespace(self, name: str, *, timeout: Duration | None = None) -> None:
        """Removes a namespace with all its keys."""
        request = self._scope.named(name).request(lib.dkc_drop_namespace, timeout)
        self._driver.run(operations.without_result(request))

    def resolve(self, request_id: str, *, timeout: Duration | None = None) -> Resolved:
        """Returns the outcome of a write that raised `Unknown`. Whatever has not been applied yet never will be.

        Any client of the cluster can resolve it, even in another process.
        """
        return self._driver.run(operations.resolve(self._scope.request(lib.dkc_resolve, timeout), request_id))
