"""Moves counts from the Redis at $FROM_URL to the cluster at $TO_URL. See docs/move-from-redis.md."""

# `copy` is a three-way merge of each count: what Redis has, what was copied before, and what the cluster has. A state
# file remembers what was copied. Each batch is saved there before it is sent, and its increments have event ids. So
# the next run can repeat the batch of a killed one.
#
# The merge assumes that the application made every change in Redis. A flush, a restart, a failover or an eviction
# breaks that assumption, and the cluster may then hold the last copy of a count. So a key that vanishes and a sum that
# falls are never copied unasked. The state file also records which server was read (`Source`), and which counts that
# server may have lost (the table `suspects`).
#
# This is a single file that needs only redis-py, so that users can copy it to any machine.

import argparse
import ast
import os
import re
import sqlite3
import sys
import time
import traceback
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from fnmatch import fnmatchcase
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

NEEDS_REDIS_PY = "this script needs redis-py 5 or later; run `pip install 'redis>=5'` in a virtual environment"
try:
    import redis
    from redis.crc import key_slot
except ImportError:
    print(f"stopped: {NEEDS_REDIS_PY}", file=sys.stderr)
    sys.exit(2)

BATCH_KEYS = 500
KEY_BYTES_MAX = 1024
COUNT_MIN, COUNT_MAX = -(2**63), 2**63 - 1
TIMEOUT_SECONDS = 60
PROGRESS_SECONDS = 5
RESUME_MILLIS_MAX = 23 * 3_600_000  # Event ids are kept for 24 hours.
FLOAT_ERROR_MAX = Fraction(1, 1000)  # Of a unit, after --scale.
NEVER = -1  # As in the reply to PEXPIRETIME.
COUNTERS = b""  # In place of the name of a sorted set.
OUT_OF_BOUNDS = "the count would leave its bounds"
CHANGED = "it has just changed in the cluster"
MAYBE_LOST = "Redis may have lost data of this key"
ODD_PATTERN = re.compile(rb"\[[!^]|\\")  # Python and Redis interpret these differently.
# These errors say nothing about the key. redis-py gives others of this kind, such as OOM and NOPERM, their own classes.
TRANSIENT = ("UNAVAILABLE", "UNKNOWN", "OOM", "MISCONF", "BUSY")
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
    CREATE TABLE IF NOT EXISTS suspects (zset, key, looks_lost, PRIMARY KEY (zset, key));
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
    problem: str | None  # Why Redis' value is not a count.
    conflict: str | None  # Why an earlier run could not merge it.
    looks_lost: bool  # Redis may have lost it, so its changes are not copied.


class Source(NamedTuple):
    """What Redis reports about itself. `None` means that it does not report that fact."""

    process: str | None  # Changes with every restart.
    history: str | None  # The replication id. It also changes on a replica whose primary restarts or fails over.
    evictions: int | None
    is_replica: bool
    node: str | None  # The node id in a Redis Cluster.
    slots: list[str] | None  # Its ranges of hash slots, such as "0-5460".

    def is_same_server(self, earlier: "Source") -> bool:
        """Whether nothing points to a restart or a failover since the earlier report."""
        pairs = [(self.process, earlier.process), (self.history, earlier.history), (self.node, earlier.node)]
        return all(new == old for new, old in pairs if new is not None and old is not None)

    def owns(self, key: bytes) -> bool:
        """Whether a key belongs to one of this node's hash slots."""
        slot, ranges = key_slot(key), (text.split("-") for text in self.slots or [])
        return any(int(ends[0]) <= slot <= int(ends[-1]) for ends in ranges)


class Patterns(NamedTuple):
    """Which keys of Redis are copied, and how. The first pattern that matches a key decides."""

    kinds: list[tuple[bytes, str]]
    factors: list[tuple[bytes, int]]

    def kind(self, origin: bytes) -> str:
        """The option whose pattern matches a key of Redis. Empty if there is none."""
        return next((kind for pattern, kind in self.kinds if fnmatchcase(origin, pattern)), "")

    def factor(self, origin: bytes) -> int:
        """What the values of a key are multiplied by."""
        return next((factor for pattern, factor in self.factors if fnmatchcase(origin, pattern)), 1)

    def options(self) -> list[str]:
        """The patterns as options of the script."""
        kinds = [f"--{kind} {quoted(pattern)}" for pattern, kind in self.kinds]
        return kinds + [f"--scale {quoted(pattern)} {factor}" for pattern, factor in self.factors]


class Progress:
    """Prints how far a phase has come, every few seconds. A short phase prints nothing."""

    def __init__(self, phase: str) -> None:
        self.phase = phase
        self.done: Counter[str] = Counter()
        self.printed_at = time.monotonic()

    def add(self, unit: str, amount: int) -> None:
        """Records finished work."""
        self.done[unit] += amount
        if time.monotonic() - self.printed_at >= PROGRESS_SECONDS:
            self.printed_at = time.monotonic()
            log(f"{self.phase}: " + ", ".join(f"{number:,} {name}" for name, number in self.done.items()))


def log(text: str) -> None:
    """Prints to standard error, because standard output is only for the list of keys."""
    print(text, file=sys.stderr)


def quoted(name: bytes) -> str:
    """A key or a pattern, in quotes and with escapes."""
    return repr(name)[1:]


def connect(variable: str, first_command: str) -> "redis.Redis":
    """Logs in to the server whose URL is in an environment variable. Errors name the variable, never the password."""
    try:
        url = urlsplit(os.environ[variable])
        # An unescaped password ends the host part early, and its start could pass for a port.
        if url.scheme != "unix" and "@" in url.path + url.query.partition("=")[0] + url.fragment:
            raise ValueError
        server: redis.Redis = redis.Redis.from_url(os.environ[variable], protocol=2, socket_timeout=TIMEOUT_SECONDS)
    except ValueError:
        advice = "in a password, write / as %2F, ? as %3F and # as %23"
        raise ValueError(f"{variable} is not a valid redis://, rediss:// or unix:// URL; {advice}") from None
    if server.get_connection_kwargs().get("decode_responses"):
        raise ValueError(f"remove decode_responses from {variable}, because keys are copied as bytes")

    try:
        expect(send(server, [(first_command,)]))
    except (redis.RedisError, TypeError) as error:  # redis-py raises a TypeError for an unknown option in the URL.
        advice = "; use the Redis primary, not a Sentinel" if re.match("unknown command .TIME", str(error)) else ""
        raise ValueError(f"cannot use {variable}: {error}{advice}") from None
    return server


def location(host: str | None, port: int | None, path: str | None, database: int | None) -> str:
    """The address and database of a server, without its login."""
    return f"{path or f'{host}:{port or 6379}'} (database {database or 0})"


def login_of(cluster: "redis.Redis") -> list[str]:
    """What identifies the user: its name, if the URL has one, and the public part of its token `dkc_NUMBER_SECRET`."""
    settings = cluster.get_connection_kwargs()
    names = [] if settings.get("username") in (None, "default") else [settings["username"]]
    tokens = [f"token {start}..." for start in re.findall(r"^dkc_\d+_", settings.get("password") or "")]
    return names + tokens or ["no login"]


def read_info(server: "redis.Redis") -> dict[str, Any]:
    """The reply to INFO. Without that permission, HELLO still reveals cluster mode."""
    (info,) = send(server, [("INFO",)])
    if isinstance(info, dict):
        return info
    # Other errors, such as BUSY, are temporary and must not turn off the safety checks.
    if not isinstance(info, redis.exceptions.NoPermissionError) and not re.search("unknown|unsupported", str(info)):
        raise info
    (hello,) = send(server, [("HELLO",)])
    values = hello.values() if isinstance(hello, dict) else hello if isinstance(hello, list) else []
    return {"cluster_enabled": b"cluster" in values}


def inspect_source(server: "redis.Redis", one_primary: bool) -> tuple[Source, list[str]]:
    """Describes the server and lists the other primaries of its cluster. Refuses a stale or partial data set."""
    info = read_info(server)
    is_replica = info.get("role") == "slave"
    if is_replica and info.get("master_link_status") != "up":
        raise ValueError("FROM_URL is a replica that is disconnected from its primary, so its counts may be stale")
    source = Source(info.get("run_id"), info.get("master_replid"), info.get("evicted_keys"), is_replica, None, None)
    if not info.get("cluster_enabled"):
        return source, []

    # SCAN covers only one node, so the user has to run the script for each primary that owns slots.
    (nodes,) = send(server, [("CLUSTER", "NODES")])
    if isinstance(nodes, Exception):
        raise ValueError(f"FROM_URL is a node of a Redis Cluster, so its login needs +cluster|nodes: {nodes}")
    others = []
    for line in os.fsdecode(nodes).splitlines():
        node, address, flags, _primary, _ping, _pong, _epoch, _link, *slots = line.split()
        if "myself" in flags.split(","):
            source = source._replace(node=node, slots=slots)
        elif slots:
            others.append(address.partition("@")[0])
    others.sort()
    if not source.slots:
        raise ValueError(f"FROM_URL is a Redis Cluster node that owns no slots; use the primaries: {', '.join(others)}")
    if others and not one_primary:
        raise ValueError(
            "FROM_URL is one primary of a Redis Cluster, and holds only some of the keys. Run each step once per "
            f"primary, with --one-primary and a separate --state file. The other primaries are {', '.join(others)}"
        )
    if any(slot.startswith("[") for slot in source.slots):
        raise ValueError("a hash slot is migrating to or from this primary; its keys could be missed or counted twice")
    return source, others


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


def is_refusal(reply: object) -> bool:
    """Whether the cluster has refused a command for good, because of its key or its arguments."""
    return type(reply) is redis.ResponseError and not str(reply).startswith(TRANSIENT)


def parse_count(text: bytes, factor: int, is_score: bool) -> int:
    """A value of Redis as an integer."""
    if not NUMBER.fullmatch(text):
        raise LeftOut("it is not a number")
    # A score is a double, and its text may lack the last digits of a large integer.
    exact = Fraction(float(text) if is_score and float(text).is_integer() else text.decode()) * factor
    if abs(exact - round(exact)) > (FLOAT_ERROR_MAX if factor > 1 else 0):
        raise LeftOut(f"{text.decode()} has too many decimal places; use --scale")
    if not COUNT_MIN <= round(exact) <= COUNT_MAX:
        raise LeftOut("it does not fit in 64 bits")
    return round(exact)


def has_fallen(seen: Value | None, copied: Value, kind: str) -> bool:
    """Whether a key has vanished, or a sum has moved towards 0. That may be the only sign of a loss."""
    if not seen or kind != "sums":
        return not seen
    return seen.number < copied.number if copied.number > 0 else copied.number < min(seen.number, 0)


def looks_intact(seen: Value | None, copied: Value, kind: str) -> bool:
    """Whether a count can be merged without taking anything out of the cluster, even if Redis has lost data."""
    if not seen or (seen.deadline != NEVER and not NEVER < copied.deadline <= seen.deadline):
        return False
    # A balance or a negative sum that loses its decrements rises, so no change of those is safe.
    only_rises = kind == "best" or (kind == "sums" and copied.number >= 0)
    return seen.number >= copied.number if only_rises else seen.number == copied.number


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


def sets_deadline(command: Command) -> bool:
    """Whether a command from `merge` changes the deadline, and not the count."""
    return command[0] == "PEXPIREAT" or command[1] == EXPIRE_IF


class StateFile:
    """The SQLite file that remembers the move. It is locked until `close`, which discards uncommitted writes."""

    # The conditions for `pages`.
    COPIED = "copied IS NOT NULL"
    SUSPECT = "looks_lost IS NOT NULL OR copied IS NOT NULL AND problem IS NULL AND seen IS NOT copied"
    PENDING = """problem IS NOT NULL OR looks_lost
        OR seen IS NOT copied OR seen IS NOT NULL AND seen_deadline != copied_deadline"""

    def __init__(self, path: Path) -> None:
        self.path = path
        if not path.exists():
            path.touch(0o600)  # It has the keys.
        written_at = path.stat().st_mtime
        self.database = sqlite3.connect(path)
        self.database.row_factory = sqlite3.Row
        self.database.executescript(SCHEMA)

        # Version 0.8.0 did not record the server. The file's age is the only way to detect a restart since then.
        if self.note("addresses") and not self.note("source") and not self.note("written_at"):
            self.set_note("written_at", repr(written_at))
            self.commit()

    def commit(self) -> None:
        """Makes all writes so far durable."""
        self.database.commit()

    def close(self) -> None:
        """Releases the lock."""
        self.database.close()

    def note(self, name: str) -> str | None:
        """Reads a fact about the whole move."""
        values = self.database.execute("SELECT value FROM notes WHERE name = ?", [name])
        return next((value for (value,) in values), None)

    def set_note(self, name: str, value: str | None) -> None:
        """Writes such a fact."""
        self.database.execute("REPLACE INTO notes VALUES (?, ?)", [name, value])

    def earlier_source(self) -> Source | None:
        """The server as the last copy found it."""
        note = self.note("source")
        return Source(**ast.literal_eval(note)) if note else None

    def pages(self, condition: str, progress: Progress) -> Iterator[list[sqlite3.Row]]:
        """Pages through the counts that meet a condition. The caller may write between pages."""
        selection = f"FROM counts LEFT JOIN suspects USING (zset, key) WHERE ({condition})"
        (total,) = self.database.execute(f"SELECT count(*) {selection}").fetchone()
        query = f"SELECT *, counts.rowid AS position {selection} AND position > ? ORDER BY position LIMIT {BATCH_KEYS}"
        last = 0
        while records := self.database.execute(query, [last]).fetchall():
            last = records[-1]["position"]
            yield records
            progress.add(f"of {total:,} counts", len(records))

    def has_counts(self, unexpired_at: int = NEVER) -> bool:
        """Whether any count was copied. Given a time, this ignores the counts that have expired by then."""
        query = f"SELECT 1 FROM counts WHERE {self.COPIED} AND copied_deadline NOT BETWEEN 0 AND ? LIMIT 1"
        return bool(self.database.execute(query, [unexpired_at]).fetchone())

    def copied_origins(self) -> Iterator[bytes]:
        """The key in Redis of each copied count."""
        return (origin for (origin,) in self.database.execute(f"SELECT origin FROM counts WHERE {self.COPIED}"))

    def neighbors(self) -> list[Path]:
        """The other files in its directory that may be state files."""
        return sorted(path for path in self.path.parent.glob("*.sqlite") if path.name != self.path.name)

    @classmethod
    def first_copied(cls, path: Path, database: int, rows: list[Row]) -> Row | None:
        """The first of these counts that another file records as copied from a Redis database with this number.

        That file may be locked, or not a state file. Its host and run id prove nothing, since a failover changes them.
        """
        query = f"SELECT 1 FROM counts WHERE zset = ? AND key = ? AND {cls.COPIED}"
        uri = f"{path.absolute().as_uri()}?mode=ro"
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, timeout=0, uri=True)) as other:
            for (addresses,) in other.execute("SELECT value FROM notes WHERE name = 'addresses'"):
                if (ast.literal_eval(addresses)[3] or 0) != database:
                    return None
            return next((row for row in rows if other.execute(query, [row.zset, row.key]).fetchone()), None)
        return None

    def forget_seen(self) -> None:
        """Prepares for a scan. A count that the scan does not find is then missing in Redis."""
        self.database.execute("UPDATE counts SET seen = NULL, problem = NULL")

    def set_seen(
        self, zset: bytes, key: bytes, origin: bytes, count: int | None, deadline: int, problem: str | None
    ) -> None:
        """Notes what the scan has found. It may find a count twice."""
        self.database.execute(
            """INSERT INTO counts (zset, key, origin, seen, seen_deadline, problem) VALUES (?, ?, ?, ?, ?, ?)
            ON CONFLICT (zset, key) DO UPDATE
            SET origin = excluded.origin, seen = excluded.seen, seen_deadline = excluded.seen_deadline, problem = CASE
                WHEN origin != excluded.origin AND seen IS NOT NULL THEN 'two keys of Redis would get this name'
                ELSE coalesce(problem, excluded.problem) END""",
            [zset, key, origin, count, deadline, problem],
        )

    def set_copied(self, zset: bytes, key: bytes, count: int | None, deadline: int) -> None:
        """Notes that the cluster includes this count of Redis."""
        self.database.execute(
            "UPDATE counts SET copied = ?, copied_deadline = ?, conflict = NULL WHERE zset = ? AND key = ?",
            [count, deadline, zset, key],
        )

    def set_conflict(self, zset: bytes, key: bytes, reason: str) -> None:
        """Later runs leave this key out too, while the cluster does not have the count that was copied."""
        self.database.execute("UPDATE counts SET conflict = ? WHERE zset = ? AND key = ?", [reason, zset, key])

    def suspect_all(self) -> None:
        """Notes that Redis may have lost any copied count."""
        self.database.execute(f"INSERT OR IGNORE INTO suspects SELECT zset, key, 0 FROM counts WHERE {self.COPIED}")

    def set_looks_lost(self, zset: bytes, key: bytes, looks_lost: bool) -> None:
        """Confirms or clears the suspicion about one count."""
        if looks_lost:
            self.database.execute("REPLACE INTO suspects VALUES (?, ?, 1)", [zset, key])
        else:
            self.database.execute("DELETE FROM suspects WHERE zset = ? AND key = ?", [zset, key])


class Move:
    """Reads Redis, and applies its changes to the cluster."""

    def __init__(self, options: argparse.Namespace, state: StateFile) -> None:
        self.options = options
        kinds = [(pattern, kind) for kind in ("best", "balances", "sums") for pattern in getattr(options, kind)]
        self.patterns = Patterns(kinds, [(pattern, int(factor)) for pattern, factor in options.scale])
        self.kind = self.patterns.kind
        if not kinds or any(factor < 1 for _, factor in self.patterns.factors):
            raise ValueError("give a pattern with --sums, --balances or --best, and only factors from 1 on")
        self.source: Any = connect("FROM_URL", "TIME")
        self.cluster: Any = connect("TO_URL", "PING")
        self.cluster.response_callbacks.clear()  # They would round scores to floats.
        self.scopes: dict[bytes, Command] = {}
        self.reported = 0
        self.scan_progress = Progress("reading Redis")

        self.state = state
        parts = ("host", "port", "path", "db")
        servers = (self.source, self.cluster)
        self.addresses = [server.get_connection_kwargs().get(part) for server in servers for part in parts]
        self.identity, others = inspect_source(self.source, options.one_primary)
        self.check_state_file()
        self.check_patterns()
        if others:
            log(f"this run covers one primary; also run this step for {', '.join(others)}")

    def earlier_addresses(self) -> list[Any]:
        """Host, port, socket path and database of the last copy: first of Redis, then of the cluster."""
        return list(ast.literal_eval(self.state.note("addresses") or repr(self.addresses)))

    def check_state_file(self) -> None:
        """Refuses a state file that describes other keys or another destination. No option overrides this."""
        name = self.state.path
        addresses = self.earlier_addresses()
        old_redis, old_cluster = location(*addresses[:4]), location(*addresses[4:])
        if (addresses[3] or 0) != (self.addresses[3] or 0) or old_cluster != location(*self.addresses[4:]):
            raise ValueError(
                f"{name} belongs to a move from {old_redis} to {old_cluster}. "
                "Use the same databases, and the same address in TO_URL"
            )
        login = ast.literal_eval(self.state.note("login") or "[]")
        if login and set(login).isdisjoint(login_of(self.cluster)):
            raise ValueError(f"{name} belongs to another user ({login[0]}); use it in TO_URL to reach its namespace")

        # A key that migrates looks deleted on one primary and new on another, where it would be counted again.
        earlier = self.state.earlier_source()
        if earlier and earlier.slots != self.identity.slots:
            old, new = (" ".join(source.slots or ["none"]) for source in (earlier, self.identity))
            raise ValueError(
                f"{name} belongs to the hash slots {old}, but FROM_URL has {new}. Use the primary with exactly those "
                "slots, or move them back to it: a migrated key would be counted twice"
            )
        if not earlier and self.identity.slots and not all(map(self.identity.owns, self.state.copied_origins())):
            raise ValueError(f"{name} has keys of hash slots that FROM_URL does not own; use their primary")

    def check_patterns(self) -> None:
        """Refuses patterns that would leave out keys of the earlier copies, or would read them differently."""
        note, new = self.state.note("patterns"), self.patterns
        old = Patterns(*ast.literal_eval(note)) if note else new
        if (note and old == new) or not self.state.has_counts():
            return
        advice = "Keep the patterns of the earlier copies, and add others only for keys that were not copied yet"
        if dropped := [option for option in old.options() if option not in new.options()]:
            raise ValueError(f"{self.state.path} was made with {' '.join(dropped)}. {advice}")
        for key in self.state.copied_origins():
            if not new.kind(key) or (old.kind(key), old.factor(key)) != (new.kind(key), new.factor(key)):
                raise ValueError(f"{self.state.path} has copied {quoted(key)} with other patterns. {advice}")

    def check_first_copy(self) -> None:
        """Refuses a new state file if an earlier copy seems to have used another one.

        The new file would copy the keys that have appeared since then, and the right file would add them again.
        """
        neighbors = self.state.neighbors()
        if not (self.options.after_loss or neighbors):
            return
        for rows, _ in self.batches(StateFile.PENDING, "looking for earlier copies"):
            present = [row for row in rows if row.cluster]
            # Best scores may come from several sources, since copying them twice does no harm.
            additive = [row for row in present if self.kind(row.origin) != "best"]
            for path in neighbors:
                if row := StateFile.first_copied(path, self.addresses[3] or 0, additive):
                    raise ValueError(
                        f"{self.state.path} records no copy, but {path} has already copied {quoted(row.origin)}. Use "
                        f"--state {path}, even after a failover. If that file is from another Redis, put "
                        f"{self.state.path.name} in a separate directory"
                    )
            if present and self.options.after_loss:
                raise ValueError(
                    f"{self.state.path} records no copy, but the cluster already has {quoted(present[0].origin)}. "
                    "Use the state file of the earlier copies, even after a failover. Only if nothing was copied "
                    "before, omit --after-loss"
                )

    def check_source(self) -> str | None:
        """Returns why Redis may have lost data since the last copy. Stops unless the user has accepted that."""
        current, _ = inspect_source(self.source, self.options.one_primary)
        if not current.is_same_server(self.identity) or current.slots != self.identity.slots:
            raise ValueError("Redis restarted, failed over or changed its hash slots during the scan")
        cause = self.cause_of_loss(current)
        if cause and not self.options.after_loss:
            raise ValueError(
                f"{cause}, so the cluster may hold the only copy of some counts. To continue, add --after-loss: "
                "it copies new and higher counts, and lists those that Redis may have lost without changing them"
            )
        return cause

    def cause_of_loss(self, current: Source) -> str | None:
        """Compares the server with the one that the last copy read."""
        if self.earlier_addresses()[:3] != self.addresses[:3]:
            return "FROM_URL has another address than in the last copy"
        if earlier := self.state.earlier_source():
            if not current.is_same_server(earlier):
                return "Redis has a new run id or replication id, as after a restart, a failover or a backup"
            if earlier.process is None and current.process is not None:
                return "the last copy could not read INFO, and Redis may have restarted since then"
            if current.evictions not in (None, earlier.evictions or 0):
                return "Redis has evicted keys since the last copy, or its statistics were reset"
        elif written_at := self.state.note("written_at"):
            age = time.time() - float(written_at)
            if read_info(self.source).get("uptime_in_seconds", age) + 1 < age:  # The uptime is in whole seconds.
                return "Redis has restarted since the state file was written"
            if current.evictions:
                return "Redis has evicted keys, possibly since the last copy"
        return None

    def record_servers(self) -> None:
        """Notes the servers and patterns. Evictions are as of before the scan: a key may be evicted after its read."""
        earlier = self.state.earlier_source()
        # A run without INFO keeps what earlier runs knew, so that a later run can still compare.
        known = {name: fact for name, fact in self.identity._asdict().items() if fact is not None}
        self.state.set_note("source", repr((earlier or self.identity)._asdict() | known))
        self.state.set_note("addresses", repr(self.addresses))
        self.state.set_note("login", repr(login_of(self.cluster)))
        self.state.set_note("patterns", repr(tuple(self.patterns)))

    def now(self) -> int:
        """Redis' time in milliseconds."""
        seconds, micros = self.source.time()
        return int(seconds * 1000 + micros // 1000)

    def report(self, zset: bytes, key: bytes, text: str) -> None:
        """Prints a line about a key. The run then fails."""
        self.reported += 1
        print(" ".join(quoted(name) for name in (zset, key) if name) + f": {text}")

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
                raise ValueError(f"cannot count in {quoted(zset) if zset else 'the cluster'}: {replies[0]}")
            self.scopes[zset] = fitting[0]
        return self.scopes[zset]

    def has_periods(self, zset: bytes) -> bool:
        """With periods, keys end with their period and have no deadline."""
        return "AT" in self.scope(zset)

    def warn_about_source(self) -> None:
        """Says what this run cannot see."""
        if None in (self.identity.process, self.identity.history, self.identity.evictions):
            log(
                "warning: INFO is not allowed or incomplete on FROM_URL, so restarts, failovers, evictions and stale "
                "replicas may go unnoticed, and a balance that Redis rolls back is then copied. Give the login "
                "+info. If that does not help, add --after-loss to every run"
            )
        elif self.state.note("written_at") and not self.state.earlier_source():
            log("warning: this state file is from 0.8.0, so a failover or resharding before this run may go unnoticed")
        if self.identity.is_replica:
            log("warning: a replica cannot tell deletes from evictions, so neither is copied; prefer the primary")
        for name, database in read_info(self.source).items():
            if re.fullmatch(r"db\d+", name) and name != f"db{self.addresses[3] or 0}":
                log(f"warning: this run does not read database {name[2:]} of Redis (keys: {database['keys']})")

    def read_redis(self) -> None:
        """Writes the counts that Redis has now into the state file, without committing them."""
        self.warn_about_source()
        matches = {pattern: 0 for pattern, _ in self.patterns.kinds + self.patterns.factors}
        for pattern in filter(ODD_PATTERN.search, [*matches, *self.options.trust]):
            log(f"warning: {quoted(pattern)} differs from Redis: here [!a] negates, [^a] does not, and \\ is no escape")

        # redis-py reconnects silently, and a name may then lead to another server. So check it after every page.
        self.state.forget_seen()
        cursor, matched, others, cause_of_loss = None, 0, 0, None
        while cursor != 0:
            cursor, page = self.source.scan(cursor or 0, count=BATCH_KEYS)
            keys = [key for key in page if self.kind(key)]
            matched += len(keys)
            others += len(page) - len(keys)
            for pattern in matches:
                matches[pattern] += sum(fnmatchcase(key, pattern) for key in keys)
            self.scan_progress.add("keys scanned", len(page))
            self.read_keys(keys)
            cause_of_loss = self.check_source() or cause_of_loss

        advice = "; it must match on at least one primary" if self.identity.slots else ""
        for pattern, count in matches.items():
            name = quoted(pattern)
            log(f"keys that match {name}: {count}" if count else f"warning: no key matches {name}{advice}")

        # A flushed Redis must not empty the cluster.
        if not matched and not self.may_be_empty():
            # Before anything is copied, a mistyped pattern must not pass for the first copy.
            if not self.state.has_counts():
                raise ValueError("no key in Redis matches a pattern; check the patterns and the Redis URL")
            if not self.options.after_loss or self.options.trust:
                raise ValueError(
                    "no key in Redis matches a pattern; if Redis has lost them, --after-loss without --trust lists them"
                )
        log(f"keys in Redis that match a pattern: {matched}; others, which stay there: {others}")

        # A replica receives its primary's evictions as ordinary deletes, and does not count them.
        if cause_of_loss:
            log(f"warning: {cause_of_loss}. Counts that are not listed may also lack increments that Redis lost")
        if self.options.after_loss or self.identity.is_replica:
            self.state.suspect_all()
        self.review_suspects()

    def may_be_empty(self) -> bool:
        """Whether it is normal to find no counts: in a Redis Cluster, all of them may be on other primaries."""
        return bool(self.options.one_primary and self.identity.slots and not self.state.has_counts(self.now()))

    def review_suspects(self) -> None:
        """Decides which counts look lost."""
        now = self.now()
        for records in self.records(StateFile.SUSPECT, "looking for lost counts"):
            for record in records:
                seen = value_of(record["seen"], record["seen_deadline"])
                copied = value_of(record["copied"], record["copied_deadline"])
                is_trusted = any(fnmatchcase(record["origin"], pattern) for pattern in self.options.trust)
                if is_trusted or not copied or copied.has_expired(now):
                    looks_lost = False
                elif record["looks_lost"] is None:
                    looks_lost = has_fallen(seen, copied, self.kind(record["origin"]))
                else:
                    # A lost count stays listed when it grows past its old value: the difference is still wrong.
                    looks_lost = record["looks_lost"] or not looks_intact(seen, copied, self.kind(record["origin"]))
                self.state.set_looks_lost(record["zset"], record["key"], looks_lost)

    def read_keys(self, keys: list[bytes]) -> None:
        """Reads the counts of one page of keys."""
        commands: list[Command] = [(name, key) for key in keys for name in ("TYPE", "GET", "PEXPIRETIME")]
        replies = iter(expect(send(self.source, commands), "WRONGTYPE"))
        hashes = {}
        for key, form, text, deadline in zip(keys, replies, replies, replies, strict=True):
            if form == b"none" or text is None or deadline < NEVER:
                continue  # It was deleted after the scan had found it.
            if form == b"zset" and key:
                self.read_sorted_set(key, deadline)
            elif form not in (b"string", b"hash") or self.kind(key) == "best":
                self.report(COUNTERS, key, f"left out: --{self.kind(key)} takes no {form.decode()}")
            elif form == b"string":
                self.save(COUNTERS, key, key, text, deadline)
            else:
                hashes[key] = deadline
        self.read_hashes(hashes)

    def read_sorted_set(self, key: bytes, deadline: int) -> None:
        """Reads the scores of a sorted set."""
        if deadline != NEVER and not self.has_periods(key):
            self.report(COUNTERS, key, "its deadline is left out: a set needs a namespace with --every")
        for member, score in self.source.zscan_iter(key, count=BATCH_KEYS, score_cast_func=bytes):
            self.save(key, member, key, score, NEVER)

    def read_hashes(self, deadlines: dict[bytes, int]) -> None:
        """Reads the fields of several hashes. Two round trips fetch the next page of all of them."""
        cursors = dict.fromkeys(deadlines, 0)
        while cursors:
            scans: list[Command] = [("HSCAN", key, cursor, "COUNT", BATCH_KEYS) for key, cursor in cursors.items()]
            replies = list(zip(cursors, expect(send(self.source, scans)), strict=True))
            cursors = {key: cursor for key, (cursor, _) in replies if cursor}
            pages = [(key, fields) for key, (_, fields) in replies if fields]

            # From Redis 7.4 on, a field can have its own deadline.
            commands: list[Command] = [("HPEXPIRETIME", key, "FIELDS", len(fields), *fields) for key, fields in pages]
            for (key, fields), reply in zip(pages, expect(send(self.source, commands), "unknown command"), strict=True):
                own_deadlines = reply if isinstance(reply, list) else [NEVER] * len(fields)
                for field, own in zip(fields, own_deadlines, strict=True):
                    if own >= NEVER:
                        first = min({own, deadlines[key]} - {NEVER}, default=NEVER)
                        self.save(COUNTERS, key + b":" + field, key, fields[field], first)

    def save(self, zset: bytes, key: bytes, origin: bytes, text: bytes, deadline: int) -> None:
        """Notes one count of Redis."""
        self.scan_progress.add("counts read", 1)
        if not 1 <= len(key) <= KEY_BYTES_MAX:
            self.report(zset, key, f"left out: a key has 1 to {KEY_BYTES_MAX} bytes")
            return
        count, problem = None, None
        try:
            count = parse_count(text, self.patterns.factor(origin), is_score=zset != COUNTERS)
        except LeftOut as reason:
            problem = str(reason)
        self.state.set_seen(zset, key, origin, count, NEVER if self.has_periods(zset) else deadline, problem)

    def records(self, condition: str, phase: str) -> Iterator[list[sqlite3.Row]]:
        """Pages through the counts in the state file that meet a condition and match a pattern."""
        for records in self.state.pages(condition, Progress(phase)):
            yield [record for record in records if self.kind(record["origin"])]

    def batches(self, condition: str, phase: str) -> Iterator[tuple[list[Row], int]]:
        """The same pages as rows, each with the time after its counts were read from the cluster."""
        for records in self.records(condition, phase):
            commands: list[Command] = []
            for record in records:
                zset, key = record["zset"], record["key"]
                commands += [("ZSCORE", zset, key)] if zset else [("GET", key), ("PEXPIRETIME", key)]
            replies = iter(expect(send(self.cluster, commands)))
            now = self.now()

            rows = []
            for record in records:
                seen = value_of(record["seen"], record["seen_deadline"])
                cluster = value_of(next(replies), NEVER if record["zset"] else next(replies))
                row = Row(
                    seen=seen if seen and not seen.has_expired(now) else None,
                    copied=value_of(record["copied"], record["copied_deadline"]),
                    cluster=cluster if cluster and cluster.deadline >= NEVER else None,
                    looks_lost=bool(record["looks_lost"]),
                    **{name: record[name] for name in ("zset", "key", "origin", "problem", "conflict")},
                )
                rows.append(row)
            yield rows, now

    def copy(self) -> None:
        """Applies to the cluster what has changed in Redis since the last copy."""
        self.send_batch(is_repeated=True)
        self.read_redis()
        if not self.state.note("addresses"):  # Every copy records them before it writes to the cluster.
            self.check_first_copy()
        self.record_servers()  # Only now are they known to work. This commits together with the suspects.
        is_first_copy = not self.state.note("has_copied")
        for rows, now in self.batches(StateFile.PENDING, self.options.step):
            changes = []
            for row in rows:
                # A lost key that the user has deleted in the cluster too is settled.
                if row.problem or (row.looks_lost and (row.seen or row.cluster)):
                    self.report_row(row, f"left out: {row.problem or MAYBE_LOST}")
                    continue
                try:
                    event = ("ID", uuid.uuid4().hex, "IDTTL", 86_400, *self.scope(row.zset)) if row.seen else ()
                    commands = merge(row, self.kind(row.origin), now, event, is_first_copy)
                    # While the cluster has the key, its count may include what was copied.
                    if commands or not row.cluster:
                        changes.append((row.zset, row.key, tuple(row.seen or (None, NEVER)), commands))
                except LeftOut as reason:
                    self.report_row(row, f"left out: {reason}")
                    self.state.set_conflict(row.zset, row.key, str(reason))
            self.state.set_note("batch", repr((now, changes)))
            self.state.commit()
            self.send_batch()
        self.state.set_note("has_copied", "yes")
        self.state.commit()

    def send_batch(self, is_repeated: bool = False) -> None:
        """Sends the saved batch, and notes what was copied. After a transient error, it stays for the next run."""
        saved_at, changes = ast.literal_eval(self.state.note("batch") or "0, []")
        now = self.now()
        if now - saved_at > RESUME_MILLIS_MAX:
            for zset, key, *_ in changes:
                self.state.set_conflict(
                    zset, key, "an interrupted run may have copied it, and its event id has expired"
                )
            changes = []

        # The count of a window that has ended meanwhile must not go into the next one.
        for *_, seen, commands in changes:
            if Value(*seen).has_expired(now):
                commands[:] = [command for command in commands if command[0] != "DKC.INCR"]
        replies = send(self.cluster, [command for *_, commands in changes for command in commands])
        expect([reply for reply in replies if not is_refusal(reply)])
        results = iter(replies)
        for zset, key, (count, deadline), commands in changes:
            refusals = [(command, reply) for command in commands if is_refusal(reply := next(results))]
            if not refusals:
                self.state.set_copied(zset, key, count, deadline)
            elif of_count := [str(reply) for command, reply in refusals if not sets_deadline(command)]:
                self.report(zset, key, f"left out in this run: {of_count[0]}")
                if is_repeated and not of_count[0].startswith((OUT_OF_BOUNDS, CHANGED)):
                    self.state.set_conflict(zset, key, "an interrupted run may have copied it")
            else:
                # The count was copied. The next run tries the deadline again.
                earlier = next((command[4] for command in commands if command[1] == EXPIRE_IF), NEVER)
                self.state.set_copied(zset, key, count, earlier)
                self.report(zset, key, f"its deadline is left out: {refusals[0][1]}")
        self.state.set_note("batch", None)
        self.state.commit()

    def check_cluster(self) -> None:
        """Compares the cluster with what was copied."""
        compared = 0
        for rows, now in self.batches(StateFile.COPIED, self.options.step):
            compared += len(rows)
            for row in rows:
                if row.copied and not row.copied.has_expired(now) and row.cluster != row.copied:
                    self.report_row(row, "the cluster has another count or deadline")
        if not compared and not (self.may_be_empty() and self.state.note("has_copied")):
            raise ValueError("no count was copied with these patterns and this state file")
        log(f"counts compared: {compared}")

    def check_redis(self) -> None:
        """Compares Redis with what was copied."""
        self.read_redis()
        for rows, now in self.batches(StateFile.PENDING, self.options.step):
            for row in rows:
                if row.problem or row.seen or (row.copied and not row.copied.has_expired(now)):
                    reason = row.problem or (MAYBE_LOST if row.looks_lost else row.conflict)
                    self.report_row(row, f"not copied: {reason or 'it has changed in Redis'}")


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
    parser.add_argument("--one-primary", action="store_true", help="moves the keys of one primary of a Redis Cluster")
    parser.add_argument("--after-loss", action="store_true", help="continues after a restart, failover or eviction")
    parser.add_argument("--trust", metavar="PATTERN", help="copies these keys even if they look lost", **repeated)
    options = parser.parse_args()
    if not (os.environ.get("FROM_URL") and os.environ.get("TO_URL")):
        parser.error("set FROM_URL to the URL of Redis, and TO_URL to that of the cluster")

    try:
        if int(redis.__version__.partition(".")[0]) < 5:
            raise ValueError(NEEDS_REDIS_PY)
        with closing(StateFile(Path(options.state))) as state:
            move = Move(options, state)
            steps[options.step](move)
    except (redis.RedisError, sqlite3.Error, OSError, ValueError) as error:
        log(f"stopped: {error}\nIt is safe to run this again with the same state file.")
        return 2
    except Exception:  # Python would exit with 1, which means that the run finished.
        traceback.print_exc()
        return 2
    log(f"{options.step}: done; keys reported: {move.reported}")
    return 1 if move.reported else 0


if __name__ == "__main__":
    sys.exit(main())
