"""Runs docs/move-from-redis.md and its script against a real Redis."""

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import broker
import pytest
import redis
from cluster import PATIENCE, TLS, wait_until

PACKAGE = Path(__file__).resolve().parents[1]
PAGE = (PACKAGE.parents[2] / "docs/move-from-redis.md").read_text()
TOMORROW = int(time.time() + 86400) * 1000


class Site:
    """A Redis, and a login of the secure cluster. Their keys are as on the page, and `name` makes sets unique."""

    def __init__(self, url: str, name: str, patch: pytest.MonkeyPatch, output: pytest.CaptureFixture[str]) -> None:
        self.name, self.patch, self.output = name, patch, output
        self.old: Any = redis.Redis.from_url(url, protocol=2)
        patch.setenv("FROM_URL", url)
        patch.syspath_prepend(PACKAGE)
        self.script: Any = __import__("move_from_redis")

    def log_in(self, *rights: str) -> None:
        """Creates the application's user."""
        token = TLS.create_user(self.name, "--may", "count", *rights)
        url = f"rediss://{self.name}:{token}@{TLS.endpoints.split(',')[0]}?ssl_ca_certs={TLS.credentials}"
        self.patch.setenv("TO_URL", url)
        self.new: Any = redis.Redis.from_url(url, protocol=2, socket_timeout=PATIENCE)
        wait_until(self.is_logged_in)

    def is_logged_in(self) -> bool:
        """A node may not know a new token yet."""
        try:
            return bool(self.new.ping())
        except redis.BusyLoadingError:
            return False

    def move(self, step: str, code: int = 0, options: str = "") -> dict[str, str]:
        """Runs a step in this process. Returns what it reports of each key."""
        self.patch.setattr(sys, "argv", f"move {step} {options or '--sums * --balances credit:*'}".split())
        ended, printed = self.script.main(), self.output.readouterr()
        assert ended == code, printed
        return dict(re.findall(r"'([^']*)': (.*)", printed.out))

    def counts(self, *keys: str) -> list[int | None]:
        """What the application reads in the cluster."""
        return [None if count is None else int(count) for count in self.new.mget(keys)]


def run(server: "redis.Redis", commands: str) -> None:
    for command in commands.split(";"):
        server.execute_command(*command.split())  # type: ignore[no-untyped-call]


@pytest.fixture
def bare_site(
    key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Site]:
    monkeypatch.chdir(tmp_path)
    with broker.redis_server() as url:
        yield Site(url, key, monkeypatch, capsys)


@pytest.fixture
def site(bare_site: Site) -> Site:
    """Its login has one namespace."""
    with TLS.client() as admin:
        admin.create_namespace(bare_site.name)
    bare_site.log_in("--namespace", bare_site.name)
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
    _, function, first, last = re.findall(r"```sh\n(.*?)```", re.sub("(?=views|scores)", name, PAGE), re.DOTALL)
    Path("move_from_redis.py").symlink_to(PACKAGE / "move_from_redis.py")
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
            assert shell("move copy") == 0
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
    assert site.move("copy", 1, "--sums * --scale f* 100").keys() == left_out - {"float", "h:a"} | {"h:b"}
    assert (site.counts("float", "h:a", "h:b"), site.new.dbsize()) == ([30, 2, 3], 3)


def test_conflicts_are_listed_and_no_count_becomes_negative(site: Site) -> None:
    run(site.old, "MSET there 50 here 50 both 50 reset 50 once 50 credit:a 400")
    site.move("copy")
    run(site.old, "DEL there both; DECR here; MSET reset 30 once 2 credit:b 370; DECRBY credit:a 300")
    run(site.new, "DECR there; DEL here both; SET reset 30; INCR once; SET credit:b 390; DECRBY credit:a 300")
    conflicts = ["there", "here", "reset", "credit:a", "credit:b"]
    listed = site.move("copy", 1)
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
        assert site.move("copy", 1).keys() == {"a", "b", "credit:a"}
    assert site.counts("a", "b", "credit:a") == [None, 51, 400]


def test_mistakes_neither_double_nor_delete_counts(site: Site) -> None:
    run(site.old, "MSET a 5 b 6")
    site.move("copy")
    site.move("copy", 0, "--sums a")
    for _ in range(2):
        assert site.move("copy", 1, "--sums * --state lost").keys() == {"a", "b"}
    run(site.old, "MOVE a 1; DEL b")
    site.move("copy", 2)
    site.patch.setenv("FROM_URL", os.environ["FROM_URL"] + "?db=1")
    site.move("copy", 2)
    assert site.counts("a", "b") == [5, 6]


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
    site.log_in("--namespace", site.name)
    run(site.old, f"SET acme 900 EX 86400; ZADD {site.name} 5 bolt; EXPIRE {site.name} 86400")
    site.move("copy", 2)
    with TLS.client() as admin:
        admin.create_namespace(site.name, every=366 * 86400, maximum=700)
    for step in ("copy", "check-cluster", "check-redis"):
        site.move(step)
    assert site.counts("acme", "bolt") == [900, 5]
