"""The long tests of `cargo xtask redelivery`: counts are exact although applications and servers are killed.

Each check also runs without event ids, and must then find wrong counts.
"""

import os
import random
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import broker
import pytest
from cluster import PATIENCE, PLAIN, wait_until

import dkc

EVENTS, ENTRIES, KILLS, SEED = (int(os.environ[f"DKC_TEST_{name}"]) for name in ("EVENTS", "ENTRIES", "KILLS", "SEED"))
JOB = [sys.executable, str(Path(__file__).with_name("metering_job.py"))]
JOBS = {"python": [*JOB, "python"], "go": [os.environ["DKC_TEST_GO_JOB"]], "redis": [*JOB, "redis"]}
QUOTA = 700
SHORT_PERIOD = 2


class Event(NamedTuple):
    """The words of a line for a job. The id `-` asks for a plain increment."""

    id: str
    second: int
    customer: str
    units: int


class Job:
    """A process that counts the event of each line, and prints `done`. Like a queue, this delivers until it does."""

    def __init__(self, command: list[str]) -> None:
        self.command = command
        self.process: Any = None
        self.latency = 0.0

    def deliver(self, event: Event, kill_at: float | None) -> None:
        """Delivers an event at least once. Kills the job at the fraction `kill_at` of the last event's latency."""
        deadline = time.monotonic() + PATIENCE
        while (start := time.monotonic()) < deadline:
            if is_starting := self.process is None:
                self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            print(*event, file=self.process.stdin, flush=True)
            if kill_at is not None:
                time.sleep(kill_at * self.latency)
                kill_at = None
            elif self.process.stdout.readline() == "done\n":
                self.latency = self.latency if is_starting else time.monotonic() - start
                return
            self.kill()
        pytest.fail(f"{self.command} does not count {event}")

    def kill(self) -> None:
        """Sends SIGKILL. An acknowledgement that is on its way is lost."""
        if self.process is not None:
            self.process.kill()
            self.process.communicate()
        self.process = None


def kill_leader() -> None:
    PLAIN.control("kill-leader")
    PLAIN.control("restart")


def split_shards() -> None:
    PLAIN.control("split")


def run_jobs(jobs: list[Job], has_ids: bool, has_faults: bool) -> list[Event]:
    """Delivers the same events to all jobs, and every twentieth again at a later time. Returns the events."""
    prng = random.Random(SEED)
    order = list(range(EVENTS))
    # Without ids there are no such copies, so only the kills can make a count wrong.
    for number in prng.sample(order, EVENTS // 20 if has_ids else 0):
        order.insert(prng.randint(order.index(number) + 1, len(order)), number)
    kills = {step: prng.uniform(0, 1.5) for step in prng.sample(range(len(order)), KILLS)}
    faults = {EVENTS * sixth // 6: split_shards if sixth == 3 else kill_leader for sixth in range(1, 6) if has_faults}
    events: dict[int, Event] = {}
    fault: Future[None] | None = None
    late_copies = 0
    with ThreadPoolExecutor(len(jobs) + 1) as pool:
        for step, number in enumerate(order):
            # Each fault ends before the next one, and before the last events.
            if fault and (step in faults or step == EVENTS):
                fault.result()
            if step in faults:
                fault = pool.submit(faults[step])
            # Only one customer reaches the quota, which could hide a double count.
            customer, units = ("large", prng.randint(-200, 400)) if number % 10 == 0 else (f"c{prng.randrange(50)}", 1)
            now = int(time.time())
            event = events.setdefault(number, Event(f"e{number}" if has_ids else "-", now, customer, units))
            late_copies += event.second // SHORT_PERIOD < now // SHORT_PERIOD
            for delivery in [pool.submit(job.deliver, event, kills.get(step)) for job in jobs]:
                delivery.result()
    assert late_copies or not has_faults, "no copy came after the end of its period"
    return list(events.values())


def wrong_counts(name: str, found: dict[Any, int], expected: Counter[Any]) -> int:
    wrong = sum(found.get(key, 0) != expected[key] for key in found.keys() | expected.keys())
    print(f"\n{name}: {wrong} of {len(expected)} counts are wrong; sum {sum(found.values())} for {expected.total()}")
    return wrong


@pytest.mark.parametrize("case", ["without ids", "with ids", "with ids and faults"])
def test_metering(client: dkc.Client, key: str, case: str) -> None:
    """The faults are kills of leaders, a split, and periods that end."""
    has_ids, has_faults = case != "without ids", case == "with ids and faults"
    period = SHORT_PERIOD if has_faults else 86400
    usages = {name: client.create_namespace(key + name, every=period, keep=1000, maximum=QUOTA) for name in JOBS}
    jobs = [Job([*command, key + name]) for name, command in JOBS.items()]
    try:
        events = run_jobs(jobs, has_ids, has_faults)
    finally:
        for job in jobs:
            job.kill()
    expected = Counter[tuple[int, str]]()
    for event in events:
        place = (event.second // period * period, event.customer)
        expected[place] += event.units if expected[place] + event.units <= QUOTA else 0
    starts = range(min(expected)[0], int(time.time()) + 1, period)
    for name, usage in usages.items():
        found = {(start, customer): count for start in starts for customer, count in usage.at(start).items()}
        assert (wrong_counts(f"{name}, {case}", found, expected) == 0) == has_ids
        client.drop_namespace(key + name)


@pytest.mark.parametrize("case", ["without ids", "with ids"])
def test_the_consumer_of_the_recipes(client: dkc.Client, case: str) -> None:
    source, prng = (broker.RECIPES / "consume.py").read_text(), random.Random(SEED)
    if case == "without ids":
        plain = "increment_many(collections.Counter(event.key for event in events))"
        source = "import collections\n" + source.replace("increment_events(events, id_ttl=ID_TTL_SECONDS)", plain)
    pages = [f"/{prng.randrange(1000)}" for _ in range(ENTRIES)]
    with broker.started(pages) as streams:
        command = [sys.executable, "-c", source, *streams.arguments]

        def advance(goal: int) -> None:
            goal = min(max(goal, streams.acknowledged() + 1), ENTRIES)
            wait_until(lambda: streams.acknowledged() >= goal)

        for kill in range(KILLS):
            with subprocess.Popen(command, env=os.environ | {"DKC_TIMEOUT": str(PATIENCE)}) as consumer:
                try:
                    advance(ENTRIES * kill // (2 * KILLS))
                    if kill % 10 == 0:
                        PLAIN.control("kill-leader")
                    time.sleep(prng.uniform(0, 0.01))
                    assert consumer.poll() is None, "the consumer has ended before its kill; use more entries"
                finally:
                    consumer.kill()
            # Meanwhile, consumers have met the election and the dead node.
            if kill % 10 == 5:
                PLAIN.control("restart")
        PLAIN.control("restart")
        subprocess.run(command, check=True, timeout=10 * PATIENCE)
        assert streams.acknowledged() == ENTRIES
    found = dict(client.namespace("page-views").items())
    assert (wrong_counts(f"consumer, {case}", found, Counter(pages)) == 0) == (case == "with ids")
    client.drop_namespace("page-views")
