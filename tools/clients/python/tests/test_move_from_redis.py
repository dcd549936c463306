"""Runs docs/move-from-redis.md and its script against a real Redis."""

import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import combinations
from pathlib import Path
from typing import Any

import broker
import pytest
import redis
from cluster import PATIENCE, TLS, wait_until

PACKAGE = Path(__file__).resolve().parents[1]
SCRIPT = PACKAGE / "move_from_redis.py"
PAGE = (PACKAGE.parents[2] / "docs/move-from-redis.md").read_text()
*_, FUNCTION, _, _, LOOP = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
TOMORROW = int(time.time() + 86400) * 1000
RELEASES = {"0.8.0": "12c2b146", "0.9.0": "db92dc24", "0.10.0": "53743efe", "0.10.1": "223312cd"}
PATTERNS = "--sums * --balances credit:*"
TRUST = f"{PATTERNS} --trust *"
AFTER_LOSS = f"{PATTERNS} --after-loss"


class Server:
    """A Redis that can restart, and that other Redis servers can reach."""

    def __init__(self, cleanup: ExitStack, *options: str) -> None:
        self.port, self.bus_port = reserve_port(cleanup), reserve_port(cleanup)
        self.url = f"redis://127.0.0.1:{self.port}"
        self.options = f"--bind 127.0.0.1 --port {self.port} --cluster-port {self.bus_port}".split()
        self.options += ["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1", *options]
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.process = cleanup.enter_context(ExitStack())
        self.client: Any = redis.Redis.from_url(self.url, protocol=2)
        self.restart()

    def restart(self) -> None:
        """Kills the server. It comes back with its last snapshot, if it has one."""
        self.process.close()
        self.client.connection_pool.disconnect()
        self.process.enter_context(broker.redis_server(*self.options, directory=self.directory))
        wait_until(lambda: not self.client.info()["loading"])

    def cluster(self, *arguments: str | int) -> str:
        """Runs a CLUSTER command."""
        return os.fsdecode(self.client.execute_command("CLUSTER", *arguments))

    def catch_up(self, primary: "Server") -> None:
        """Waits until this replica has all writes of its primary."""
        offset = primary.client.info()["master_repl_offset"]
        wait_until(lambda: self.client.info()["master_replid"] == primary.client.info()["master_replid"])
        wait_until(lambda: self.client.info()["master_link_status"] == "up")
        wait_until(lambda: self.client.info()["master_repl_offset"] >= offset)


def reserve_port(cleanup: ExitStack) -> int:
    """A port that Redis can listen on, and that the kernel gives to nobody else."""
    holder = cleanup.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


class Site:
    """A Redis, and a login of the secure cluster. Their keys are as on the page, and `name` makes sets unique."""

    def __init__(
        self, server: Server, name: str, patch: pytest.MonkeyPatch, output: pytest.CaptureFixture[str]
    ) -> None:
        self.name, self.patch, self.output = name, patch, output
        self.server, self.old = server, server.client
        self.log = ""  # The standard error of the last step.
        patch.setenv("FROM_URL", server.url)
        patch.syspath_prepend(PACKAGE)
        self.script: Any = __import__("move_from_redis")

    def log_in(self, *rights: str) -> None:
        """Creates the application's user."""
        token = TLS.create_user(self.name, "--may", "count", *rights)
        url = f"rediss://{self.name}:{token}@{TLS.endpoints.split(',')[0]}?ssl_ca_certs={TLS.credentials}"
        self.patch.setenv("TO_URL", url)
        self.new: Any = redis.Redis.from_url(url, protocol=2, socket_timeout=PATIENCE)
        wait_until(lambda: is_logged_in(self.new))

    def move(self, step: str, code: int = 0, options: str = PATTERNS) -> dict[str, str]:
        """Runs a step in this process. Returns what it reports of each key."""
        self.patch.setattr(sys, "argv", f"move {step} {options}".split())
        ended, printed = self.script.main(), self.output.readouterr()
        assert ended == code, printed
        self.log = printed.err
        return dict(re.findall(r"'([^']*)': (.*)", printed.out))

    def refuses(self, reason: str, options: str = PATTERNS) -> None:
        """Both steps that read Redis stop for this reason."""
        for step in ("copy", "check-redis"):
            self.move(step, 2, options)
            assert reason in self.log

    def counts(self, *keys: str) -> list[int | None]:
        """What the application reads in the cluster."""
        return [None if count is None else int(count) for count in self.new.mget(keys)]


def is_logged_in(node: "redis.Redis") -> bool:
    """A node may not know a new token yet."""
    try:
        return bool(node.ping())
    except redis.BusyLoadingError:
        return False


def run(server: "redis.Redis", commands: str) -> None:
    for command in commands.split(";"):
        server.execute_command(*command.split())  # type: ignore[no-untyped-call]


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def bare_site(
    key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], cleanup: ExitStack
) -> Site:
    monkeypatch.chdir(tmp_path)
    return Site(Server(cleanup), key, monkeypatch, capsys)


@pytest.fixture
def site(bare_site: Site) -> Site:
    """Its login has one namespace."""
    with TLS.client() as admin:
        admin.create_namespace(bare_site.name)
    bare_site.log_in("--namespace", bare_site.name, "--home", bare_site.name)
    return bare_site


class Worker:
    """Counts in Redis or in the cluster, and keeps a ledger."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.server = site.old
        self.rounds = 0
        self.ledger: Counter[str] = Counter()

    def count(self) -> None:
        """One round. New keys appear all the time."""
        server, name, hits = self.server, self.site.name, f"hits:{self.rounds // 5}"
        run(server, f"INCR {hits}; SET credit:busy 1000000 NX; DECRBY credit:busy 3")
        run(server, f"ZINCRBY {name}views 1 page; ZADD {name}scores GT {self.rounds} busy")
        if server is self.site.old:
            run(server, "HINCRBY hits:busy in 2; INCRBYFLOAT cost:busy 0.07")
        else:
            run(server, "INCRBY hits:busy:in 2; INCRBY cost:busy 7")
        self.ledger.update({hits: 1, "credit:busy": -3, "hits:busy:in": 2, "cost:busy": 7})
        self.rounds += 1

    @contextmanager
    def running(self) -> Iterator[None]:
        """Counts in a thread, at least once before and once after the block."""
        stop = threading.Event()

        def work() -> None:
            while not stop.wait(0.005):
                self.count()
            self.count()

        self.count()
        with ThreadPoolExecutor() as pool:
            done = pool.submit(work)
            try:
                yield
            finally:
                stop.set()
                done.result()


def test_the_steps_of_the_page_match_the_ledger_of_two_workers(bare_site: Site) -> None:
    site, name = bare_site, bare_site.name
    site.log_in("--default-namespace", "--namespace", f"{name}*")
    _, _, function, first, last, *_ = re.findall(r"```sh\n(.*?)```", re.sub("(?=views|scores)", name, PAGE), re.DOTALL)
    Path("move_from_redis.py").symlink_to(SCRIPT)
    cli = [os.environ["DKC_TEST_CLI"], f"--endpoints={TLS.endpoints}", f"--credentials={TLS.credentials}"]
    programs = f'python3() {{ {shlex.quote(sys.executable)} "$@"; }}\ndkc() {{ {shlex.join(cli)} "$@"; }}\n'

    def shell(commands: str) -> int:
        return subprocess.run(["sh", "-e", "-c", programs + function + commands], timeout=PATIENCE).returncode

    run(site.old, f"HINCRBY hits:b in 5; SET credit:a 400; ZADD {name}scores GT 90 ann; SET other text")
    run(site.old, f"SET hits:quota 7 PXAT {TOMORROW}; SET hits:gone 9")
    early, late = Worker(site), Worker(site)
    with early.running(), late.running():
        assert shell(first) == 0
    early.server = site.new
    run(site.old, "DEL hits:gone")
    run(site.new, f"INCR hits:b:in; SET credit:a 400 NX; DECRBY credit:a 10; ZADD {name}scores GT 70 ann")
    run(site.new, "INCR hits:quota; EXPIRE hits:quota 2592000 NX")
    with early.running():
        with late.running():
            assert shell("move copy") == 1
            assert shell("move copy --trust hits:gone") == 0
        assert shell("move check-redis") == 1
        late.server = site.new
        with late.running():
            assert shell(last) == 0

    ledger = Counter({"hits:b:in": 6, "credit:a": 390, "hits:quota": 8, "credit:busy": 1000000})
    ledger.update(early.ledger)
    ledger.update(late.ledger)
    assert dict(zip(ledger, site.counts(*ledger), strict=True)) == ledger
    assert (site.counts("hits:gone"), site.new.pexpiretime("hits:quota")) == ([None], TOMORROW)
    assert site.new.zscore(f"{name}views", "page") == early.rounds + late.rounds
    assert site.new.zmscore(f"{name}scores", ["ann", "busy"]) == [90, max(early.rounds, late.rounds) - 1]
    site.new.delete(*ledger)


def test_counts_reach_the_namespace_of_the_login_and_both_checks_can_fail(site: Site) -> None:
    counts = {f"k{number}".encode(): -number for number in range(600)} | {b"\xff \n": 2**63 - 1}
    site.old.mset(counts)
    site.move("check-cluster", 2)
    for step in ("copy", "copy", "check-cluster", "check-redis"):
        site.move(step)
    with TLS.client() as admin:
        assert admin.namespace(site.name).get_many(counts) == counts
    run(site.new, "INCR k1; DEL k2; EXPIRE k3 86400")
    run(site.old, "INCR k4; DEL k5; EXPIRE k6 86400; INCR new")
    assert site.move("check-cluster", 1).keys() == {"k1", "k2", "k3"}
    assert site.move("check-redis", 1).keys() == {"k4", "k5", "k6", "new"}


def test_what_is_no_count_is_listed_and_the_rest_is_copied(site: Site) -> None:
    long = "k" * 1025
    run(site.old, f"MSET text x zip 007 float 0.30000000000000004 fine 0.125 big {2**63} {long} 1 h:a 1")
    run(site.old, "HSET h a 2 b 3 name ann; RPUSH list 1")
    left_out = {"text", "zip", "float", "fine", "big", long, "h:a", "h:name", "list"}
    assert site.move("copy", 1).keys() == site.move("check-redis", 1).keys() == left_out
    run(site.old, "DEL h:a; HSET h b text")
    assert site.move("copy", 1, f"{PATTERNS} --scale f* 100").keys() == left_out - {"float", "h:a"} | {"h:b"}
    assert (site.counts("float", "h:a", "h:b"), site.new.dbsize()) == ([30, 2, 3], 3)


def test_conflicts_are_listed_and_no_count_becomes_negative(site: Site) -> None:
    run(site.old, "MSET there 50 here 50 both 50 reset 50 once 50 credit:a 400")
    site.move("copy")
    run(site.old, "DEL there both; DECR here; MSET reset 30 once 2 credit:b 370; DECRBY credit:a 300")
    run(site.new, "DECR there; DEL here both; SET reset 30; INCR once; SET credit:b 390; DECRBY credit:a 300")
    conflicts = ["there", "here", "reset", "credit:a", "credit:b"]
    listed = site.move("copy", 1, TRUST)
    assert listed.keys() == set(conflicts)
    assert listed["credit:b"] in PAGE
    assert site.counts(*conflicts, "both", "once") == [49, None, 30, 100, 390, None, 3]

    run(site.new, "INCRBY credit:a 500")
    assert site.move("copy", 1).keys() == site.move("check-redis", 1).keys() == set(conflicts)
    assert site.counts("credit:a") == [600]


def test_deadlines_follow_redis_unless_the_application_has_set_them(site: Site) -> None:
    run(site.old, "MSET later 1 never 1 own 1 ended 5 again 5 sliding 5; HSET h a 1 b 1")
    for key in site.old.scan_iter():
        site.old.pexpireat(key, TOMORROW)
    site.move("copy")
    run(site.old, f"PEXPIREAT later {TOMORROW + 5}; PERSIST never; INCR own; PEXPIREAT own {TOMORROW + 5}")
    run(site.new, f"PEXPIREAT own {TOMORROW + 9}")
    has_field_deadlines = "hpexpireat" in str(site.old.command_list())
    if has_field_deadlines:
        site.old.hpexpireat("h", TOMORROW - 1, "b")
    site.move("copy")
    deadlines = [site.new.pexpiretime(key) for key in ("later", "never", "own", "h:a", "h:b")]
    assert deadlines == [TOMORROW + 5, -1, TOMORROW + 9, TOMORROW, TOMORROW - has_field_deadlines]

    # A day later, both servers have deleted the expired keys.
    site.patch.setattr(site.script.Move, "now", lambda _: TOMORROW)
    run(site.old, "DEL ended again; INCR again; INCR sliding; PERSIST sliding")
    run(site.new, "DEL ended again; INCR ended; INCR sliding; PERSIST sliding")
    assert site.move("copy", 1).keys() == {"sliding"}
    assert site.counts("ended", "again", "sliding", "own") == [1, 1, 6, 2]


def test_a_key_that_expires_is_not_subtracted(site: Site) -> None:
    run(site.old, "SET stays 1; SET short 9 PX 500")
    site.move("copy")
    wait_until(lambda: not site.old.exists("short") and not site.new.exists("short"))
    site.move("copy")
    site.move("check-redis")
    assert site.counts("short") == [None]


@contextmanager
def at_the_batch(site: Site, commands: str = "PING", breaks_after: int | None = None) -> Iterator[None]:
    """Runs commands in the cluster just before a batch is sent, or breaks the connection within the batch."""
    send = site.script.send

    def intercept(server: object, batch: list[tuple[object, ...]]) -> object:
        if any(command[0] == "DKC.INCR" and "probe" not in command for command in batch):
            run(site.new, commands)
            if breaks_after is not None:
                send(server, batch[:breaks_after])
                raise redis.ConnectionError
        return send(server, batch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site.script, "send", intercept)
        yield


def test_an_interrupted_copy_counts_nothing_twice(site: Site) -> None:
    run(site.old, f"SET a 0 PXAT {TOMORROW}; SET b 0 PXAT {TOMORROW}")
    for number, sent in enumerate([1, 0, 4], 1):
        run(site.old, "INCR a; INCR b")
        with at_the_batch(site, breaks_after=sent):
            site.move("copy", 2)
        site.move("copy")
        site.move("check-cluster")
        assert site.counts("a", "b") == [number, number]

    run(site.old, "INCR a; INCR b")
    with at_the_batch(site, breaks_after=1):
        site.move("copy", 2)
    site.patch.setattr(site.script.Move, "now", lambda _: TOMORROW - 1)
    assert ["event id has expired" in line for line in site.move("copy", 1).values()] == [True]
    assert site.counts("a", "b") == [4, 4]


def test_a_change_just_before_a_batch_is_not_overwritten(site: Site) -> None:
    run(site.old, "MSET a 50 b 50")
    site.move("copy")
    run(site.old, "DECR a; DEL b; SET credit:a 400")
    with at_the_batch(site, "DEL a; INCR b; SET credit:a 400 NX"):
        assert site.move("copy", 1, TRUST).keys() == {"a", "b", "credit:a"}
    assert site.counts("a", "b", "credit:a") == [None, 51, 400]


def test_mistakes_neither_double_nor_delete_counts(site: Site) -> None:
    run(site.old, "MSET a 5 b 6")
    site.move("copy")
    site.move("copy", 2, "--sums a")
    Path("elsewhere").mkdir()
    for _ in range(2):
        assert site.move("copy", 1, "--sums * --state elsewhere/move.sqlite").keys() == {"a", "b"}
    run(site.old, "MOVE a 1; DEL b")
    site.move("copy", 2)
    site.patch.setenv("FROM_URL", os.environ["FROM_URL"] + "?db=1")
    site.move("copy", 2)
    assert site.counts("a", "b") == [5, 6]


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--state elsewhere/move.sqlite --after-loss", "Use the state file of the earlier copies"),
        ("--state elsewhere/move.sqlite --after-loss --trust *", "Use the state file of the earlier copies"),
        ("--state new.sqlite", "Use --state move.sqlite"),
    ],
)
def test_a_state_file_that_is_started_by_mistake_writes_nothing(site: Site, options: str, advice: str) -> None:
    run(site.old, "SET old 6")
    copy_with("0.9.0")
    Path("elsewhere").mkdir()
    run(site.old, "MSET new1 8 new2 8; INCRBY old 8")

    # The copied key comes last, after batches that could be sent.
    site.patch.setattr(site.script, "BATCH_KEYS", 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(redis.Redis, "scan", lambda *_, **__: (0, [b"new1", b"new2", b"old"]))
        for _ in range(2):
            site.move("copy", 2, f"{PATTERNS} {options}")
            assert advice in site.log
    assert site.counts("old", "new1", "new2") == [6, None, None]
    site.move("copy", 0, AFTER_LOSS)
    assert site.counts("old", "new1", "new2") == [14, 8, 8]


def test_a_first_copy_with_after_loss_works_and_resumes(site: Site) -> None:
    run(site.old, "MSET a 5 b 6")
    run(site.new, "SET unrelated 1")
    with at_the_batch(site, breaks_after=1):
        site.move("copy", 2, AFTER_LOSS)
    assert site.new.dbsize() == 2
    site.move("copy", 0, AFTER_LOSS)
    assert site.counts("a", "b") == [5, 6]


def test_other_files_do_not_stop_a_first_copy_of_other_counts(site: Site, cleanup: ExitStack) -> None:
    options = f"--sums * --best {site.name}"
    run(site.old, f"SET a 1; ZADD {site.name} 5 ann")
    site.move("copy", 0, options)
    Path("notes.sqlite").write_text("This is not a database.")

    second = Server(cleanup)
    site.patch.setenv("FROM_URL", second.url)
    run(second.client, f"MSET b 2 early 3; ZADD {site.name} 9 ann")
    run(site.new, "SET early 1")
    assert site.move("copy", 1, f"{options} --state second.sqlite").keys() == {"early"}
    assert site.counts("a", "b", "early", "ann") == [1, 2, 1, 9]


def test_a_second_database_moves_although_it_shares_a_key_name(site: Site) -> None:
    run(site.old, "SET total 5")
    copy_with("0.10.0")
    site.patch.setenv("FROM_URL", f"{site.server.url}/3")
    third = redis.Redis.from_url(os.environ["FROM_URL"], protocol=2)
    run(third, "MSET total 7 a 1")
    assert site.move("copy", 1, f"{PATTERNS} --state db3.sqlite").keys() == {"total"}

    # A mistaken state file still writes nothing, and the advice names the file of the same database.
    for database, client, state in ((3, third, "db3.sqlite"), (0, site.old, "move.sqlite")):
        run(client, "SET new 1")
        site.patch.setenv("FROM_URL", f"{site.server.url}/{database}")
        site.move("copy", 2, f"{PATTERNS} --state mistake.sqlite")
        assert f"--state {state}" in site.log
    assert site.counts("total", "a", "new") == [5, 1, None]


def test_a_state_file_names_its_addresses(site: Site) -> None:
    run(site.old, "SET a 1")
    site.move("copy")
    url, (first, second, _) = os.environ["TO_URL"], TLS.endpoints.split(",")
    site.patch.setenv("TO_URL", url.replace("?", "/0?"))
    site.move("copy")
    site.patch.setenv("TO_URL", url.replace(first, second))
    wait_until(lambda: is_logged_in(redis.Redis.from_url(os.environ["TO_URL"], protocol=2)))
    site.refuses(f"from 127.0.0.1:{site.server.port} (database 0) to {first} (database 0)", AFTER_LOSS)


def test_a_set_lists_its_deadline_a_removed_member_and_a_lower_best_score(site: Site) -> None:
    best = f"--best {site.name}"
    run(site.old, f"ZADD {site.name} -5 ann 7 bob 9 cem; EXPIRE {site.name} 86400")
    assert site.move("copy", 1, best).keys() == {site.name}
    run(site.old, f"PERSIST {site.name}; ZREM {site.name} bob; ZADD {site.name} 1 cem")
    assert site.move("copy", 1, best).keys() == {"bob", "cem"}
    run(site.new, f"ZREM {site.name} bob")
    assert site.move("copy", 1, best).keys() == {"cem"}
    assert site.new.zmscore(site.name, ["ann", "bob", "cem"]) == [-5, None, 9]


def test_a_namespace_with_periods_takes_counts_beyond_its_maximum(bare_site: Site) -> None:
    site = bare_site
    site.log_in("--namespace", site.name, "--home", site.name)
    run(site.old, f"SET acme 900 EX 86400; ZADD {site.name} 5 bolt; EXPIRE {site.name} 86400")
    site.move("copy", 2)
    with TLS.client() as admin:
        admin.create_namespace(site.name, every=366 * 86400, maximum=700)
    for step in ("copy", "check-cluster", "check-redis"):
        site.move(step)
    assert site.counts("acme", "bolt") == [900, 5]


@pytest.mark.parametrize("every", [None, 366 * 86400])
def test_a_move_raises_no_refusal_alert(bare_site: Site, every: int | None) -> None:
    site = bare_site
    with TLS.client() as admin:
        admin.create_namespace(site.name, every=every)
    site.log_in("--namespace", site.name, "--home", site.name)
    run(site.old, f"SET acme 900; ZADD {site.name} 5 bolt")
    refused = site.new.info("stats")["total_commands_refused"]
    for step in ("copy", "check-cluster", "check-redis"):
        site.move(step)
    assert site.counts("acme", "bolt") == [900, 5]
    assert site.new.info("stats")["total_commands_refused"] == refused


def test_a_redis_that_restarts_empty_takes_nothing_out_of_the_cluster(site: Site) -> None:
    keys = [f"k{number}" for number in range(1000)]
    site.old.mset(dict.fromkeys(keys, 5))
    site.move("copy")
    site.server.restart()
    run(site.old, "INCR k0; INCR new")
    site.refuses("--after-loss")
    assert site.move("check-redis", 1, AFTER_LOSS).keys() == {*keys, "new"}
    site.refuses("--after-loss")
    assert site.move("copy", 1, AFTER_LOSS).keys() == set(keys)
    assert site.counts(*keys, "new") == [5] * 1000 + [1]

    # Lost keys stay listed, even when they reach their old count.
    run(site.old, "INCRBY k0 9; INCRBY k1 5; DEL new")
    assert site.move("copy", 1, f"{PATTERNS} --trust new").keys() == site.move("check-redis", 1).keys() == set(keys)
    assert site.counts(*keys, "new") == [5] * 1000 + [None]


def test_an_old_snapshot_rolls_back_no_count_and_no_deadline(site: Site) -> None:
    run(site.old, f"MSET sum 1 debt -1 credit:a 400 same 3 grown 1; SET ttl 1 PXAT {TOMORROW}; HSET h a 1; SAVE")
    run(site.old, "INCR sum; DECR debt; DECR credit:a; PERSIST ttl; HSET h b 2")
    site.move("copy")
    site.server.restart()
    run(site.old, "INCR grown")

    site.move("copy", 1, AFTER_LOSS)
    assert site.move("copy", 1).keys() == {"sum", "debt", "credit:a", "ttl", "h:b"}
    assert (site.counts("sum", "debt", "credit:a", "h:b", "grown"), site.new.ttl("ttl")) == ([2, -2, 399, 2, 2], -1)

    run(site.new, "DEL h:b")
    assert site.move("copy", 1, f"{PATTERNS} --trust credit:*").keys() == {"sum", "debt", "ttl"}
    assert site.move("check-redis", 1).keys() == {"sum", "debt", "ttl"}
    assert site.counts("credit:a") == [400]


def evict_keys_with_a_ttl(site: Site) -> None:
    run(site.old, "CONFIG SET maxmemory-policy volatile-random maxmemory 1")
    wait_until(lambda: site.old.info()["db0"]["expires"] == 0)
    run(site.old, "CONFIG SET maxmemory 0")


@contextmanager
def during_the_scan(site: Site, fault: Callable[[], object]) -> Iterator[None]:
    """Injects a fault after a page of keys has been read."""
    read_keys = site.script.Move.read_keys
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site.script.Move, "read_keys", lambda *arguments: (read_keys(*arguments), fault()))
        yield


def test_evicted_keys_keep_their_counts(site: Site) -> None:
    run(site.old, f"SET stays 1; SET gone 100 PXAT {TOMORROW}; SET hits:a 100 PXAT {TOMORROW}")
    with during_the_scan(site, lambda: evict_keys_with_a_ttl(site)):
        site.move("copy")
    run(site.old, "INCR hits:a; INCR stays")
    site.refuses("evicted")

    # A crash does not forget which keys were lost.
    with at_the_batch(site, breaks_after=0):
        site.move("copy", 2, AFTER_LOSS)
    listed = site.move("copy", 1)
    assert (set(listed), site.counts("stays", "gone", "hits:a")) == ({"gone", "hits:a"}, [2, 100, 100])
    assert listed["hits:a"] in PAGE


@pytest.mark.parametrize("loss", ["FLUSHALL", "CONFIG RESETSTAT", "ACL SETUSER default -info"])
def test_a_loss_that_nothing_reports_is_listed_and_not_copied(site: Site, loss: str) -> None:
    keys = {"gone": 5, "fallen": 50, "debt": -50}
    for key, count in keys.items():
        site.old.set(key, count, pxat=TOMORROW)
    run(site.old, "MSET rising 1 credit:a 400 sinking -1")
    site.move("copy")
    if loss != "FLUSHALL":
        evict_keys_with_a_ttl(site)
    run(site.old, f"{loss}; INCR fallen; DECR debt; MSET rising 2 credit:a 390 sinking -2")
    assert site.move("copy", 1).keys() == keys.keys()
    run(site.old, "INCRBY fallen 60")
    assert site.move("copy", 1).keys() == site.move("check-redis", 1).keys() == keys.keys()
    assert site.counts(*keys, "rising", "credit:a", "sinking") == [5, 50, -50, 2, 390, -2]
    site.move("copy", 0, TRUST)
    assert site.counts(*keys) == [None, 61, -1]


def test_patterns_can_be_added_but_not_changed(site: Site) -> None:
    run(site.old, "MSET q:a 5 cost:a 12 other 7")
    first = "--sums q:* --sums cost:* --scale cost:* 100"
    site.move("copy", 0, first)
    for old, new in [("--sums q", "--best q"), ("q:", "qq:"), ("scale cost", "scale cots"), ("100", "10")]:
        site.refuses("was made with --s", first.replace(old, new))
    for more in ("--balances q:a", "--scale q:* 10"):
        site.refuses("has copied 'q:a' with other patterns", f"{first} {more}")
    site.move("copy", 0, f"{first} --sums other --scale other 10")
    assert site.counts("q:a", "cost:a", "other") == [5, 1200, 70]


def test_a_refused_deadline_is_listed_and_its_count_is_copied_once(site: Site) -> None:
    far = 9_000_000_000_000_000_000
    run(site.old, f"SET later 1 PXAT {TOMORROW}")
    site.move("copy")
    run(site.old, f"MSET far 5 near 6; PEXPIREAT far {far}; INCR later; PEXPIREAT later {far}")
    for _ in range(2):
        assert site.move("copy", 1).keys() == {"far", "later"}
    run(site.old, "PERSIST far; PERSIST later")
    for step in ("copy", "check-cluster", "check-redis"):
        site.move(step)
    assert (site.counts("far", "near", "later"), site.new.ttl("later")) == ([5, 6, 2], -1)


def test_a_transient_error_keeps_the_batch(site: Site) -> None:
    run(site.old, "SET a 5")
    send = site.script.send

    def lose_the_outcome(server: object, batch: list[tuple[object, ...]]) -> list[object]:
        replies: list[object] = send(server, batch)
        is_copy = any(command[:2] == ("DKC.INCR", b"a") for command in batch)
        return [redis.ResponseError("UNKNOWN the command may have been applied")] if is_copy else replies

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site.script, "send", lose_the_outcome)
        site.move("copy", 2)
    site.move("copy")
    assert site.counts("a") == [5]


def test_a_large_score_keeps_all_its_digits(site: Site) -> None:
    site.old.zadd(site.name, {str(number): number for number in range(200)} | {"large": 2**57})
    site.move("copy")
    assert site.counts("large", "199") == [2**57, 199]


def test_a_cache_needs_after_loss_in_every_run_and_can_trust_keys_without_a_ttl(site: Site) -> None:
    run(site.old, "SET credit:a 400")
    site.move("copy")
    for step, delta in [("copy", -1), ("copy", -1), ("check-redis", 0)]:
        run(site.old, f"INCRBY credit:a {delta}; SET cached:page text PXAT {TOMORROW}")
        evict_keys_with_a_ttl(site)
        site.refuses("evicted")
        site.move(step, 0, f"{AFTER_LOSS} --trust credit:*")
    assert site.counts("credit:a") == [398]


def test_a_backup_stops_the_next_copy(site: Site) -> None:
    run(site.old, "SET a 1")
    site.move("copy")
    subprocess.run(["redis-cli", "-u", site.server.url, "--rdb", "backup.rdb"], timeout=PATIENCE, check=True)
    site.refuses("a backup")
    site.move("copy", 0, AFTER_LOSS)


def test_a_loss_during_the_scan_stops_the_copy(site: Site) -> None:
    run(site.old, f"SET a 1; SET b 1 PXAT {TOMORROW}")
    site.move("copy")
    run(site.old, "INCR a")
    with during_the_scan(site, lambda: evict_keys_with_a_ttl(site)):
        site.move("copy", 2)
    assert "evicted" in site.log
    with during_the_scan(site, site.server.restart):
        site.move("copy", 2, AFTER_LOSS)
    assert "during the scan" in site.log
    assert site.counts("a", "b") == [1, 1]


def test_a_replica_passes_on_no_loss_and_is_refused_when_disconnected(site: Site, cleanup: ExitStack) -> None:
    run(site.old, f"SET a 10; SET evicted 7 PXAT {TOMORROW}")
    replica = Server(cleanup, "--replicaof", "127.0.0.1", str(site.server.port))
    replica.catch_up(site.server)
    site.patch.setenv("FROM_URL", replica.url)
    site.move("copy")
    evict_keys_with_a_ttl(site)
    run(site.old, "INCR a")
    replica.catch_up(site.server)
    assert site.move("copy", 1).keys() == {"evicted"}

    site.server.process.close()
    wait_until(lambda: replica.client.info()["master_link_status"] == "down")
    site.refuses("disconnected", AFTER_LOSS)
    site.server.restart()
    run(site.old, "INCR a")
    replica.catch_up(site.server)
    site.refuses("replication id")
    assert site.counts("a", "evicted") == [11, 7]


def start_redis_cluster(cleanup: ExitStack) -> list[Server]:
    """Three primaries, and a replica of the first."""
    nodes = [Server(cleanup, "--cluster-enabled", "yes") for _ in range(4)]
    for epoch, (node, slots) in enumerate(zip(nodes, [(0, 5460), (5461, 10922), (10923, 16383)], strict=False), 1):
        node.cluster("SET-CONFIG-EPOCH", epoch)
        node.cluster("ADDSLOTSRANGE", *slots)
    for node, other in combinations(nodes, 2):
        node.cluster("MEET", "127.0.0.1", other.port, other.bus_port)
    wait_until(lambda: all("cluster_state:ok" in node.cluster("INFO") for node in nodes))
    nodes[3].cluster("REPLICATE", nodes[0].cluster("MYID"))
    return nodes


def run_the_loop(loop: str, nodes: list[Server]) -> str:
    """Runs the page's loop, in which `redis1` is the first node. Returns the listed keys and the nonzero exit codes."""
    loop = re.sub(r"redis(\d):6379", lambda name: f"127.0.0.1:{nodes[int(name[1]) - 1].port}", loop)
    function = FUNCTION.replace("python3 move_from_redis.py", shlex.join([sys.executable, str(SCRIPT)]))
    return subprocess.check_output(["sh", "-e", "-c", function + loop], timeout=PATIENCE, text=True)


def test_the_loop_of_the_page_survives_a_failover(site: Site, cleanup: ExitStack) -> None:
    nodes = start_redis_cluster(cleanup)
    first, second, third, replica = nodes
    keys = [f"hits:{number}" for number in range(70)]
    for node in (first, second, third):
        site.script.send(node.client, [("SET", key, 6) for key in keys[:40]])
    # A first copy may have the option, although the earlier primaries have filled the cluster.
    assert run_the_loop(LOOP.replace("move copy", "move copy --after-loss"), nodes) == ""

    replica.catch_up(first)
    first.process.close()
    replica.cluster("FAILOVER", "TAKEOVER")
    for node in (replica, second, third):
        site.script.send(node.client, [("INCRBY", key, 8) for key in keys])
    ((old_entry, new_entry),) = re.findall(r"`(\S+)` might become `(\S+)`", PAGE)
    (command,) = re.findall(r"2\. Run `(.*?)`", PAGE)
    loop = LOOP.replace(old_entry, new_entry)

    # The script stops for that primary. A new state file does not get past this, and leaves nothing to count twice.
    assert run_the_loop(loop, nodes) == f"a=127.0.0.1:{replica.port}: exit code 2\n"
    counts = site.counts(*keys)
    site.patch.setenv("FROM_URL", replica.url)
    for options in (PATTERNS, AFTER_LOSS):
        site.move("copy", 2, f"{options} --one-primary --state new.sqlite")
    assert site.counts(*keys) == counts

    for step in (command, "move check-redis"):
        assert run_the_loop(loop.replace("move copy", step), nodes) == ""
    assert site.counts(*keys) == [14] * 40 + [8] * 30  # 800 in all.


def test_a_redis_cluster_moves_one_primary_at_a_time(site: Site, cleanup: ExitStack) -> None:
    first, second, third, replica = start_redis_cluster(cleanup)
    primaries = [first, second, third]
    keys = [f"hits:{number}" for number in range(900)]
    for node in primaries:
        site.script.send(node.client, [("SET", key, 5) for key in keys])  # Each refuses the keys of the others.

    def options_for(node: Server, state_of: Server | None = None) -> str:
        site.patch.setenv("FROM_URL", node.url)
        patterns = FUNCTION.partition('"$@"')[2].splitlines()[0].replace("'", "")
        return f"{patterns} --one-primary --state {'abc'[primaries.index(state_of or node)]}.sqlite"

    # The refusal says what to do, even to a login without INFO.
    run(first.client, "ACL SETUSER blind on >secret ~* +@all -info")
    blind = first.url.replace("//", "//blind:secret@")
    for url in (first.url, blind, f"{blind}?protocol=3"):
        site.patch.setenv("FROM_URL", url)
        site.refuses("--one-primary")
        assert set(re.findall(r"127.0.0.1:(\d+)", site.log)) == {str(second.port), str(third.port)}
    replica.catch_up(first)
    site.refuses("owns no slots", options_for(replica, first))
    assert site.new.dbsize() == 0

    # A primary need not have a matching key.
    for step in ("copy", "check-cluster", "check-redis"):
        site.move(step, 0, options_for(first).replace("hits:*", "absent"))
        assert f":{third.port}" in site.log
    assert "'absent'; it must match on at least one primary" in site.log

    # The page's loop moves everything.
    assert run_the_loop(LOOP, primaries) == ""
    for node in primaries:
        site.move("check-cluster", 0, options_for(node))
        site.move("check-redis", 0, options_for(node))
    assert site.counts(*keys) == [5] * 900

    # A name that leads to another primary is refused, also with a state file that does not record slots.
    site.refuses("hash slots", options_for(second, first) + " --after-loss")
    run(second.client, "SET {c}old 1")
    copy_with("0.8.0", "--sums {c}old --state old")
    site.move("check-redis", 0, "--sums {c}old --state old --one-primary")
    site.refuses("does not own", options_for(third) + " --state old --after-loss")
    run(second.client, "DEL {c}old")

    # The move continues after a failover.
    first.process.close()
    replica.cluster("FAILOVER", "TAKEOVER")
    grown = replica.client.randomkey().decode()
    replica.client.incr(grown)
    site.refuses("--after-loss", options_for(replica, first))
    site.move("copy", 0, options_for(replica, first) + " --after-loss")
    site.move("check-redis", 0, options_for(replica, first))

    # It never continues with other slots, but does once they are back.
    slot = site.script.key_slot(second.client.randomkey())
    for giver, taker in [(second, third), (third, second)]:
        taker.cluster("SETSLOT", slot, "IMPORTING", giver.cluster("MYID"))
        giver.cluster("SETSLOT", slot, "MIGRATING", taker.cluster("MYID"))
        migrants = giver.client.execute_command("CLUSTER", "GETKEYSINSLOT", slot, len(keys))
        giver.client.migrate("127.0.0.1", taker.port, migrants, 0, PATIENCE * 1000)
        for node in (taker, giver):
            site.refuses("migrating", options_for(node) + " --after-loss")
        taker.cluster("SETSLOT", slot, "NODE", taker.cluster("MYID"))
        await_slot_handover(giver, slot)
        for node in (taker, giver):
            if taker is third:
                site.refuses("hash slots", options_for(node) + " --after-loss --trust *")
            else:
                site.move("copy", 0, options_for(node))
    assert site.counts(*keys) == [5 + (key == grown) for key in keys]


def await_slot_handover(giver: Server, slot: int) -> None:
    """Waits until the old owner has learned of the new one by gossip, and so knows its epoch."""

    def owner_port() -> int:
        ranges = giver.client.execute_command("CLUSTER", "SLOTS")
        return next(int(owner[1]) for start, end, owner, *_ in ranges if start <= slot <= end)

    wait_until(lambda: owner_port() != giver.port)
    giver.cluster("SETSLOT", slot, "STABLE")


def copy_with(release: str, options: str = PATTERNS, dies_after_sending: bool = False) -> None:
    """Runs the released script, from the git history."""
    script = subprocess.check_output(
        ["git", "show", f"{RELEASES[release]}:./move_from_redis.py"], cwd=PACKAGE, text=True
    )
    if dies_after_sending:
        script = script.replace("results = iter(", "changes and os._exit(9); results = iter(")
    ended = subprocess.run([sys.executable, "-c", script, "copy", *options.split()], timeout=PATIENCE)
    assert ended.returncode == (9 if dies_after_sending else 0)


@pytest.mark.parametrize("release", RELEASES)
def test_a_move_begun_by_an_older_release_resumes_its_interrupted_batch(site: Site, release: str) -> None:
    run(site.old, "MSET a 5 gone 6 credit:a 400")
    copy_with(release)
    run(site.old, "INCR a")
    copy_with(release, dies_after_sending=True)
    run(site.old, "INCR a; DEL gone; DECR credit:a")
    site.refuses("with other patterns", "--sums a")
    for step in ("copy", "check-cluster", "check-redis"):
        site.move(step, 0, f"{PATTERNS} --trust gone")
    assert site.counts("a", "gone", "credit:a") == [7, None, 399]
    site.server.restart()
    site.refuses("--after-loss")


@pytest.mark.parametrize("loss", ["restarted", "evicted"])
def test_a_loss_since_a_copy_of_0_8_0_is_noticed(site: Site, loss: str) -> None:
    run(site.old, f"SET a 5; SAVE; SET b 6 PXAT {TOMORROW}")
    copy_with("0.8.0")
    if loss == "evicted":
        evict_keys_with_a_ttl(site)
    else:
        os.utime("move.sqlite", (time.time() - 3600,) * 2)
        site.server.restart()
    site.refuses(loss)
    assert site.move("copy", 1, AFTER_LOSS).keys() == site.move("copy", 1).keys() == {"b"}
    assert site.counts("a", "b") == [5, 6]


def test_the_state_file_remembers_the_user_but_not_its_secret(site: Site) -> None:
    run(site.old, "SET a 1")
    site.move("copy")
    run(site.old, "SET b 1")
    namespace, url = site.name, os.environ["TO_URL"]
    assert site.new.get_connection_kwargs()["password"][-32:].encode() not in Path("move.sqlite").read_bytes()
    site.name += "-2"
    site.log_in("--namespace", namespace, "--home", namespace)
    site.refuses(f"another user ({namespace})", AFTER_LOSS)

    # A token alone identifies its user, too.
    other = os.environ["TO_URL"].replace(site.name, "default")
    site.patch.setenv("TO_URL", url.replace(namespace, "default"))
    site.move("copy")
    site.patch.setenv("TO_URL", other)
    site.refuses("another user")
    assert site.counts("a", "b") == [1, 1]


def test_other_databases_and_doubtful_patterns_get_warnings(site: Site) -> None:
    run(site.old, "MSET g:a 1 g:b 2 credits:a 3")
    site.move("copy", 0, "--sums g:a")
    assert "warning" not in site.log
    run(site.old, "SET g:c 1; MOVE g:c 3")
    site.move("copy", 0, r"--sums g:a --sums g:[^a] --sums g\:b --balances credit:* --scale cost:* 100")
    for text in (
        "database 3",
        "'g:[^a]': 1",
        "'g:[^a]' differs",
        ":b' differs",
        "matches 'credit:*'",
        "matches 'cost:*'",
    ):
        assert text in site.log
    assert site.counts("g:a", "g:b") == [1, None]


def test_a_read_only_login_works_and_gets_a_warning_without_info(site: Site) -> None:
    (permissions,) = re.findall(r"`(~\* [^`]*)`", PAGE)
    run(site.old, f"MSET a 1 b 2; HSET h f 3; ACL SETUSER reader on >se/cret {permissions}")
    site.patch.setenv("FROM_URL", site.server.url.replace("//", "//reader:se%2Fcret@"))
    site.move("copy", 0, "--sums *")
    assert "warning" not in site.log
    run(site.old, "ACL SETUSER reader -info; DEL b")
    assert site.move("copy", 1).keys() == {"b"}
    assert "warning: INFO" in site.log
    assert site.counts("a", "b", "h:f") == [1, 2, 3]

    site.server.restart()
    site.patch.setenv("FROM_URL", site.server.url)
    site.refuses("run id")


@pytest.mark.parametrize("field", ["run_id", "master_replid", "evicted_keys"])
def test_an_incomplete_info_gets_a_warning(site: Site, field: str) -> None:
    info = site.old.info()
    del info[field]
    site.patch.setattr(site.script, "read_info", lambda _: info)
    run(site.old, "SET a 1")
    site.move("copy")
    assert "add --after-loss to every run" in site.log


def test_a_sentinel_is_named(site: Site, tmp_path: Path) -> None:
    config, path = tmp_path / "sentinel.conf", tmp_path / "sentinel"
    config.write_text(f"port 0\nunixsocket {path}\n")
    command = ["redis-server", str(config), "--sentinel"]
    with subprocess.Popen(command, executable=broker.PROGRAM, stdout=subprocess.DEVNULL) as sentinel:
        try:
            wait_until(lambda: broker.listens(path))
            site.patch.setenv("FROM_URL", f"unix://{path}")
            site.refuses("not a Sentinel")
        finally:
            sentinel.kill()


def test_a_restart_that_grants_info_and_leaves_redis_empty_deletes_nothing(site: Site) -> None:
    run(site.old, "MSET a 1 b 2; ACL SETUSER default -info")
    site.move("copy")
    site.server.restart()
    site.refuses("could not read INFO")
    assert site.move("copy", 1, AFTER_LOSS).keys() == {"a", "b"}
    site.refuses("without --trust", f"{AFTER_LOSS} --trust *")
    assert site.counts("a", "b") == [1, 2]


def test_a_run_that_finds_no_key_is_not_the_first_copy(site: Site) -> None:
    site.move("copy", 2, AFTER_LOSS)
    assert "check the patterns" in site.log
    run(site.old, "SET a 5")
    run(site.new, "SET a 3")
    assert "before the first copy" in site.move("copy", 1)["a"]
    assert site.counts("a") == [3]


def test_a_bad_url_is_named_without_its_password(site: Site) -> None:
    source, port = site.server.url, site.server.port
    for variable, url, advice in [
        ("FROM_URL", source.replace("//", "//nobody:hunter@"), "password"),
        ("TO_URL", re.sub(r"dkc_\w+@", "hunter@", os.environ["TO_URL"]), "cannot use"),
        ("FROM_URL", source.replace("//", "//:hunter/2@"), "%2F"),
        ("FROM_URL", source.replace("//", f"//:{port}/hunter@"), "%2F"),
        ("FROM_URL", f"{source}?decode_responses=True", "remove decode_responses"),
        ("FROM_URL", f"{source}?mistyped=1", "mistyped"),
    ]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(variable, url)
            site.move("copy", 2)
        assert (variable in site.log, advice in site.log, "hunter" in site.log) == (True, True, False), site.log


def test_an_old_or_missing_redis_py_is_named(site: Site) -> None:
    site.patch.setattr(redis, "__version__", "4.3.4")
    site.refuses("redis-py 5")
    ended = subprocess.run([sys.executable, "-I", "-S", SCRIPT], capture_output=True)
    assert (ended.returncode, b"redis-py 5" in ended.stderr) == (2, True)


def test_hashes_share_round_trips_and_a_long_run_shows_progress(site: Site) -> None:
    site.script.send(site.old, [("HSET", f"h{number}", "f", number) for number in range(300)])
    site.old.hset("large", mapping={number: number for number in range(700)})
    site.patch.setattr(site.script, "PROGRESS_SECONDS", 0)
    reads = site.old.info()["total_reads_processed"]
    site.move("copy")
    assert site.old.info()["total_reads_processed"] - reads < 100
    assert "reading Redis: 301 keys scanned, 1,000 counts read" in site.log
    assert "copy: 500 of 1,000 counts" in site.log
    assert (site.counts("h299:f", "large:699"), site.new.dbsize()) == ([299, 699], 1000)
