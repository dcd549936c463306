"""Moves counts from the Redis at $FROM_URL to the cluster at $TO_URL. See docs/move-from-redis.md."""

# `copy` is a three-way merge of each count: what Redis has, what was copied before, and what the cluster has. A state
# file remembers what was copied. Each batch is saved there before it is sent, and its increments have event ids. So
# the next run can repeat the batch of a killed one.

import argparse
import ast
import os
import re
import sqlite3
import sys
import uuid
from collections.abc import Iterator
from contextlib import closing
from fnmatch import fnmatchcase
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import redis

BATCH_KEYS = 500
KEY_BYTES_MAX = 1024
COUNT_MIN, COUNT_MAX = -(2**63), 2**63 - 1
TIMEOUT_SECONDS = 60
RESUME_MILLIS_MAX = 23 * 3_600_000  # Event ids are kept for 24 hours.
FLOAT_ERROR_MAX = Fraction(1, 1000)  # Of a unit, after --scale.
NEVER = -1  # As in the reply to PEXPIRETIME.
COUNTERS = b""  # In place of the name of a sorted set.
OUT_OF_BOUNDS = "the count would leave its bounds"
CHANGED = "it has just changed in the cluster"
NUMBER = re.compile(rb"-?(0|[1-9]\d{0,30})(\.\d{1,40})?(e[+-]\d{1,3})?")
DELETE_IF = f"""if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end
    if redis.call('exists', KEYS[1]) == 1 then return redis.error_reply('ERR {CHANGED}') end"""
EXPIRE_IF = """if redis.call('pexpiretime', KEYS[1]) == tonumber(ARGV[1]) then
    if ARGV[2] == '-1' then redis.call('persist', KEYS[1]) else redis.call('pexpireat', KEYS[1], ARGV[2]) end end"""
SCHEMA = """
    PRAGMA locking_mode = EXCLUSIVE;
    BEGIN EXCLUSIVE;
    CREATE TABLE IF NOT EXISTS notes (name PRIMARY KEY, value);
    CREATE TABLE IF NOT EXISTS counts (
        zset, key, origin, seen, seen_deadline, copied, copied_deadline, problem, conflict, PRIMARY KEY (zset, key));
    COMMIT;
"""

Command = tuple[str | bytes | int, ...]


class LeftOut(Exception):
    """Says why a count cannot be copied."""


class Value(NamedTuple):
    """A count, and its deadline in milliseconds since 1970."""

    number: int
    deadline: int

    def has_expired(self, now: int) -> bool:
        """Whether the deadline has passed."""
        return NEVER < self.deadline <= now


class Row(NamedTuple):
    """A count in its three places. `None` means that it is missing there."""

    zset: bytes
    key: bytes
    origin: bytes  # The key in Redis.
    seen: Value | None  # In Redis.
    copied: Value | None
    cluster: Value | None
    problem: str | None  # Why Redis' value is no count.
    conflict: str | None  # Why an earlier run could not merge it.


def value_of(number: bytes | int | None, deadline: int) -> Value | None:
    """The value in a reply or in the state file."""
    return None if number is None else Value(int(number), deadline)


def send(server: "redis.Redis", commands: list[Command]) -> list[Any]:
    """The replies to a pipeline, with errors among them."""
    pipeline: Any = server.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    return list(pipeline.execute(raise_on_error=False))


def expect(replies: list[Any], *allowed: str) -> list[Any]:
    """Raises the first error that begins with none of these texts."""
    for reply in replies:
        if isinstance(reply, Exception) and not str(reply).startswith(allowed):
            raise reply
    return replies


def parse_count(text: bytes, factor: int) -> int:
    """A value of Redis as a whole number."""
    if not NUMBER.fullmatch(text):
        raise LeftOut("it is no number")
    exact = Fraction(text.decode()) * factor
    if abs(exact - round(exact)) > (FLOAT_ERROR_MAX if factor > 1 else 0):
        raise LeftOut(f"{text.decode()} has too many decimal places; use --scale")
    if not COUNT_MIN <= round(exact) <= COUNT_MAX:
        raise LeftOut("it does not fit in 64 bits")
    return round(exact)


def merge(row: Row, kind: str, now: int, event: Command, is_first_copy: bool) -> list[Command]:
    """The commands that apply a change in Redis to the cluster. `event` has the options of an increment."""
    seen, copied, cluster = row.seen, row.copied, row.cluster
    if copied and copied.has_expired(now):
        if cluster and seen:
            raise LeftOut("it expired or got a later deadline, and both sides have it")
        copied = None
    if not seen and not (copied and cluster):
        return []

    # If both sides have changed the key, only increments and best scores give the same result in any order.
    if cluster != copied:
        if row.conflict:
            raise LeftOut(row.conflict)  # It may have been corrected by hand.
        if not seen or not cluster:
            raise LeftOut("it was deleted on one side, and changed on the other")
        if not copied and is_first_copy and kind != "best":
            raise LeftOut("the cluster had it before the first copy")
        if not copied and kind == "balances":
            raise LeftOut("both sides have created this balance")
        if copied and kind == "sums" and max(seen.number, cluster.number) < copied.number:
            raise LeftOut("it fell on both sides, so both may have reset it")
    if not seen:
        assert cluster
        if row.zset:
            raise LeftOut("it was removed from Redis; remove it with ZREM")  # Here that could lose an increment.
        return [("EVAL", DELETE_IF, 1, row.key, cluster.number)]
    if kind == "best":
        if copied and seen.number < copied.number:
            raise LeftOut("this best score fell in Redis")
        return [("ZADD", row.zset, "GT", seen.number, row.key)]

    # The bounds refuse the increment if the key is deleted or a balance is created just before it.
    delta = seen.number - (copied.number if copied else 0)
    present = cluster.number if cluster else 0
    lowest = 0 if min(seen.number, present) >= 0 else COUNT_MIN
    highest = COUNT_MAX
    if not (lowest <= present + delta <= highest and COUNT_MIN <= delta <= COUNT_MAX):
        raise LeftOut(f"the changes of both sides give {present + delta}")
    if present > 0:
        lowest = max(lowest, delta + 1)
    if not cluster and kind == "balances":
        lowest = highest = delta
    commands: list[Command] = [("DKC.INCR", row.key, delta, "LBOUND", lowest, "UBOUND", highest, *event)]

    # A deadline that the application has set in the cluster stays.
    deadline = (cluster or seen).deadline
    if copied and deadline == copied.deadline != seen.deadline:
        deadline = seen.deadline
        commands.insert(0, ("EVAL", EXPIRE_IF, 1, row.key, copied.deadline, deadline))
    if deadline != NEVER:
        commands.append(("PEXPIREAT", row.key, deadline, "NX"))
    return commands


class Move:
    """Both servers, and the state file."""

    def __init__(self, options: argparse.Namespace, state: sqlite3.Connection) -> None:
        self.kinds = [(pattern, kind) for kind in ("best", "balances", "sums") for pattern in getattr(options, kind)]
        self.factors = [(pattern, int(factor)) for pattern, factor in options.scale]
        if not self.kinds or any(factor < 1 for _, factor in self.factors):
            raise ValueError("give a pattern with --sums, --balances or --best, and only factors from 1 on")
        urls = [os.environ["FROM_URL"], os.environ["TO_URL"]]
        servers: list[Any] = [redis.Redis.from_url(url, protocol=2, socket_timeout=TIMEOUT_SECONDS) for url in urls]
        self.source, self.cluster = servers
        self.cluster.response_callbacks.clear()  # They would round scores to floats.
        self.scopes: dict[bytes, Command] = {}
        self.reported = 0

        # In another Redis, all keys would look deleted.
        self.state = state
        self.state.executescript(SCHEMA)
        parts = ("host", "port", "path", "db")
        self.addresses = repr([server.get_connection_kwargs().get(part) for server in servers for part in parts])
        if self.note("addresses") not in (None, self.addresses):
            raise ValueError(f"{options.state} belongs to a move between other addresses; use those")

    def note(self, name: str) -> str | None:
        """Reads a fact about the whole move."""
        return next((value for (value,) in self.state.execute("SELECT value FROM notes WHERE name = ?", [name])), None)

    def set_note(self, name: str, value: str | None) -> None:
        """Writes it with the next commit."""
        self.state.execute("REPLACE INTO notes VALUES (?, ?)", [name, value])

    def now(self) -> int:
        """Redis' time in milliseconds."""
        seconds, micros = self.source.time()
        return int(seconds * 1000 + micros // 1000)

    def kind(self, origin: bytes) -> str:
        """The option whose pattern matches a key of Redis. Empty if there is none."""
        return next((kind for pattern, kind in self.kinds if fnmatchcase(origin, pattern)), "")

    def report(self, zset: bytes, key: bytes, text: str) -> None:
        """Prints a line about a key. The run then fails."""
        self.reported += 1
        print(" ".join(repr(name)[1:] for name in (zset, key) if name) + f": {text}")

    def report_row(self, row: Row, text: str) -> None:
        """The same with its three counts."""
        counts = (value.number if value else "none" for value in (row.seen, row.copied, row.cluster))
        self.report(row.zset, row.key, "{} (Redis {}, copied {}, cluster {})".format(text, *counts))

    def scope(self, zset: bytes) -> Command:
        """The options of an increment in a set or of a counter. An increment that its bounds refuse finds them."""
        if zset not in self.scopes:
            plain: Command = ("IN", zset) if zset else ()
            choices = [plain, (*plain, "AT", self.now() // 1000)]
            probe = ("DKC.INCR", uuid.uuid4().hex, 0, "ID", "probe", "IDTTL", 1, "LBOUND", 1, "UBOUND", 1)
            replies = send(self.cluster, [probe + choice for choice in choices])
            fitting = [choice for choice, reply in zip(choices, replies, strict=True) if OUT_OF_BOUNDS in str(reply)]
            if not fitting:
                raise ValueError(f"cannot count in {repr(zset)[1:] if zset else 'the cluster'}: {replies[0]}")
            self.scopes[zset] = fitting[0]
        return self.scopes[zset]

    def has_periods(self, zset: bytes) -> bool:
        """With periods, keys end with their period and have no deadline."""
        return "AT" in self.scope(zset)

    def read_redis(self) -> None:
        """Writes the counts that Redis has now into the state file."""
        self.state.execute("UPDATE counts SET seen = NULL, problem = NULL")
        cursor, matched, others = None, 0, 0
        while cursor != 0:
            cursor, page = self.source.scan(cursor or 0, count=BATCH_KEYS)
            keys = [key for key in page if self.kind(key)]
            matched += len(keys)
            others += len(page) - len(keys)
            commands: list[Command] = [(name, key) for key in keys for name in ("TYPE", "GET", "PEXPIRETIME")]
            replies = iter(expect(send(self.source, commands), "WRONGTYPE"))
            for key, form, text, deadline in zip(keys, replies, replies, replies, strict=True):
                if form != b"none" and text is not None and deadline >= NEVER:
                    self.read_key(key, form.decode(), text, deadline)
        # A Redis that has lost its data must not empty the cluster.
        if not matched:
            raise ValueError("no key in Redis matches a pattern")
        print(f"keys in Redis that match a pattern: {matched}; others, which stay there: {others}", file=sys.stderr)

    def read_key(self, key: bytes, form: str, text: bytes, deadline: int) -> None:
        """Reads the counts of one key of Redis."""
        if form == "zset" and key:
            if deadline != NEVER and not self.has_periods(key):
                self.report(COUNTERS, key, "its deadline is left out: a set needs a namespace with --every")
            for member, score in self.source.zscan_iter(key, count=BATCH_KEYS, score_cast_func=bytes):
                self.save(key, member, key, score, NEVER)
        elif form not in ("string", "hash") or self.kind(key) == "best":
            self.report(COUNTERS, key, f"left out: --{self.kind(key)} takes no {form}")
        elif form == "string":
            self.save(COUNTERS, key, key, text, deadline)
        else:
            cursor = None
            while cursor != 0:
                cursor, fields = self.source.hscan(key, cursor or 0, count=BATCH_KEYS)
                # From Redis 7.4 on, a field can have its own deadline.
                replies = send(self.source, [("HPEXPIRETIME", key, "FIELDS", 1, field) for field in fields])
                for field, reply in zip(fields, expect(replies, "unknown command"), strict=True):
                    own = reply[0] if isinstance(reply, list) else NEVER
                    if own >= NEVER:
                        first = min({own, deadline} - {NEVER}, default=NEVER)
                        self.save(COUNTERS, key + b":" + field, key, fields[field], first)

    def save(self, zset: bytes, key: bytes, origin: bytes, text: bytes, deadline: int) -> None:
        """Notes one count of Redis. A scan may return it twice."""
        if not 1 <= len(key) <= KEY_BYTES_MAX:
            self.report(zset, key, f"left out: a key has 1 to {KEY_BYTES_MAX} bytes")
            return
        count, problem = None, None
        try:
            count = parse_count(text, next((by for pattern, by in self.factors if fnmatchcase(origin, pattern)), 1))
        except LeftOut as reason:
            problem = str(reason)
        self.state.execute(
            """INSERT INTO counts (zset, key, origin, seen, seen_deadline, problem) VALUES (?, ?, ?, ?, ?, ?)
            ON CONFLICT (zset, key) DO UPDATE
            SET origin = excluded.origin, seen = excluded.seen, seen_deadline = excluded.seen_deadline, problem = CASE
                WHEN origin != excluded.origin AND seen IS NOT NULL THEN 'two keys of Redis would get this name'
                ELSE coalesce(problem, excluded.problem) END""",
            [zset, key, origin, count, NEVER if self.has_periods(zset) else deadline, problem],
        )

    def batches(self, only_changed: bool) -> Iterator[tuple[list[Row], int]]:
        """The rows that match a pattern, and the time after their counts were read from the cluster."""
        changed = "problem IS NOT NULL OR seen IS NOT copied OR seen IS NOT NULL AND seen_deadline != copied_deadline"
        condition = changed if only_changed else "copied IS NOT NULL"
        query = f"SELECT *, rowid FROM counts WHERE rowid > ? AND ({condition}) ORDER BY rowid LIMIT {BATCH_KEYS}"
        last = 0
        while records := self.state.execute(query, [last]).fetchall():
            last = records[-1][-1]
            records = [record for record in records if self.kind(record[2])]
            commands: list[Command] = []
            for zset, key, *_ in records:
                commands += [("ZSCORE", zset, key)] if zset else [("GET", key), ("PEXPIRETIME", key)]
            replies = iter(expect(send(self.cluster, commands)))
            now = self.now()

            rows = []
            for zset, key, origin, count, deadline, *copied, problem, conflict, _ in records:
                seen = None if Value(count, deadline).has_expired(now) else value_of(count, deadline)
                cluster = value_of(next(replies), NEVER if zset else next(replies))
                cluster = cluster if cluster and cluster.deadline >= NEVER else None
                rows.append(Row(zset, key, origin, seen, value_of(*copied), cluster, problem, conflict))
            yield rows, now

    def copy(self) -> None:
        """Applies to the cluster what has changed in Redis since the last copy."""
        self.send_batch()
        self.read_redis()
        self.set_note("addresses", self.addresses)  # Only now are they known to work.
        is_first_copy = not self.note("has_copied")
        for rows, now in self.batches(only_changed=True):
            changes = []
            for row in rows:
                if row.problem:
                    self.report_row(row, f"left out: {row.problem}")
                    continue
                try:
                    event = ("ID", uuid.uuid4().hex, *self.scope(row.zset)) if row.seen else ()
                    commands = merge(row, self.kind(row.origin), now, event, is_first_copy)
                    # While the cluster has the key, its count may include what was copied.
                    if commands or not row.cluster:
                        changes.append((row.zset, row.key, tuple(row.seen or (None, NEVER)), commands))
                except LeftOut as reason:
                    self.report_row(row, f"left out: {reason}")
                    self.set_conflict(row.zset, row.key, str(reason))
            self.set_note("batch", repr((now, changes)))
            self.state.commit()
            self.send_batch()
        self.set_note("has_copied", "yes")
        self.state.commit()

    def set_conflict(self, zset: bytes, key: bytes, reason: str) -> None:
        """Later runs leave this key out too, while the cluster does not have the count that was copied."""
        self.state.execute("UPDATE counts SET conflict = ? WHERE zset = ? AND key = ?", [reason, zset, key])

    def send_batch(self) -> None:
        """Sends the saved batch, and notes what was copied. After an error, the batch stays for the next run."""
        saved_at, changes = ast.literal_eval(self.note("batch") or "0, []")
        now = self.now()
        if now - saved_at > RESUME_MILLIS_MAX:
            for zset, key, *_ in changes:
                self.set_conflict(zset, key, "an interrupted run may have copied it, and its event id has expired")
            changes = []

        # The count of a window that has ended meanwhile must not go into the next one.
        for *_, seen, commands in changes:
            if Value(*seen).has_expired(now):
                commands[:] = [command for command in commands if command[0] != "DKC.INCR"]
        replies = send(self.cluster, [command for *_, commands in changes for command in commands])
        results = iter(expect(replies, OUT_OF_BOUNDS, CHANGED))
        for zset, key, seen, commands in changes:
            if refusals := [reply for _ in commands if isinstance(reply := next(results), Exception)]:
                self.report(zset, key, f"left out in this run: {refusals[0]}")
            else:
                self.state.execute(
                    "UPDATE counts SET copied = ?, copied_deadline = ?, conflict = NULL WHERE zset = ? AND key = ?",
                    [*seen, zset, key],
                )
        self.set_note("batch", None)
        self.state.commit()

    def check_cluster(self) -> None:
        """Compares the cluster with what was copied."""
        compared = 0
        for rows, now in self.batches(only_changed=False):
            compared += len(rows)
            for row in rows:
                if row.copied and not row.copied.has_expired(now) and row.cluster != row.copied:
                    self.report_row(row, "the cluster has another count or deadline")
        if not compared:
            raise ValueError("no count was copied with these patterns and this state file")
        print(f"counts compared: {compared}", file=sys.stderr)

    def check_redis(self) -> None:
        """Compares Redis with what was copied."""
        self.read_redis()
        for rows, now in self.batches(only_changed=True):
            for row in rows:
                if row.problem or row.seen or (row.copied and not row.copied.has_expired(now)):
                    self.report_row(row, f"not copied: {row.problem or row.conflict or 'it has changed in Redis'}")


def main() -> int:
    """Returns 1 if keys were reported, and 2 if the run did not finish."""
    steps = {"copy": Move.copy, "check-cluster": Move.check_cluster, "check-redis": Move.check_redis}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=steps)
    repeated: dict[str, Any] = {"action": "append", "default": [], "type": os.fsencode}
    parser.add_argument("--sums", metavar="PATTERN", help="counts that begin at 0", **repeated)
    parser.add_argument("--balances", metavar="PATTERN", help="counts that begin with a SET", **repeated)
    parser.add_argument("--best", metavar="PATTERN", help="sorted sets that keep the highest score", **repeated)
    parser.add_argument("--scale", nargs=2, metavar=("PATTERN", "FACTOR"), help="multiplies floats", **repeated)
    parser.add_argument("--state", default="move.sqlite", metavar="FILE", help="remembers what was copied")
    options = parser.parse_args()
    if not (os.environ.get("FROM_URL") and os.environ.get("TO_URL")):
        parser.error("set FROM_URL to the URL of Redis, and TO_URL to that of the cluster")

    try:
        Path(options.state).touch(0o600)  # It has the keys.
        with closing(sqlite3.connect(options.state)) as state:
            move = Move(options, state)
            steps[options.step](move)
    except (redis.RedisError, sqlite3.Error, OSError, ValueError) as error:
        print(f"stopped: {error}\nIt is safe to run this again with the same state file.", file=sys.stderr)
        return 2
    print(f"{options.step}: done; keys reported: {move.reported}", file=sys.stderr)
    return 1 if move.reported else 0


if __name__ == "__main__":
    sys.exit(main())
