"""Runs the programs and the commands of docs/recipes.md."""

import re
import shlex
import subprocess
import sys
from collections import Counter
from datetime import date, datetime, timedelta, timezone
from pathlib import Path

import broker
from broker import GROUP, PARTITIONS, RECIPES
from cluster import PATIENCE

import dkc

PAGE = (RECIPES.parents[3] / "docs/recipes.md").read_text()
AT_TIME = [sys.executable, str(Path(__file__).with_name("at_time.py"))]


def run_at(now: datetime, *arguments: str, lines: str = "") -> tuple[int, str]:
    """The exit code and the output of a recipe whose clock shows `now`."""
    command = [*AT_TIME, str(now.timestamp()), *arguments]
    ended = subprocess.run(command, input=lines, stdout=subprocess.PIPE, cwd=RECIPES, text=True, timeout=PATIENCE)
    return ended.returncode, ended.stdout


def test_the_page_has_the_text_of_each_recipe() -> None:
    shown = re.findall(r"/recipes/(\w+\.py)\).*?```python\n(.*?)```", PAGE, re.DOTALL)
    assert dict(shown) == {path.name: path.read_text() for path in RECIPES.glob("*.py")}
    assert len(shown) == PAGE.count("```python")


def test_the_commands_print_what_the_page_shows() -> None:
    # The page's dates would expire. Each is replaced by a recent date at the same place in its month or week.
    recent = date.today() - timedelta(days=3)
    first, monday = recent.replace(day=1), recent - timedelta(days=recent.weekday())
    dates = {"11-30": first - timedelta(days=1), "12-01": first}
    dates |= {f"12-{21 + days}": monday + timedelta(days=days) for days in (-1, 0, 1)}
    blocks = "".join(re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL))
    blocks = re.sub(r"2026-(\d\d-\d\d)", lambda found: str(dates[found[1]]), blocks)
    commands = re.findall(r"\$ python (.*<<END\n[^$]*?END\n|.*\n)([^$]*)", blocks)
    assert 0 < len(commands) == blocks.count("$ ")
    for arguments, shown in commands:
        last_day = max(re.findall(r"\d{4}-\d\d-\d\d", arguments))
        now = datetime.fromisoformat(f"{last_day}T12:00+00:00")
        command = f"{shlex.join(AT_TIME)} {now.timestamp()} {arguments}"
        assert subprocess.check_output(command, shell=True, cwd=RECIPES, text=True, timeout=PATIENCE) == shown


def test_the_consumer_counts_pending_and_repeated_entries_once(client: dkc.Client) -> None:
    pages = [f"/{number % 7}" for number in range(100)]
    with broker.started(["", *pages]) as streams:
        for _ in range(2):
            streams.redis.xgroup_setid(PARTITIONS[0], GROUP, 0)
            streams.redis.xreadgroup(GROUP, "consumer-1", {PARTITIONS[0]: ">"}, count=10)
            subprocess.run([sys.executable, RECIPES / "consume.py", *streams.arguments], check=True, timeout=PATIENCE)
            assert dict(client.namespace("page-views").items()) == Counter(pages)
            assert streams.acknowledged() == len(pages) + 1

        # The same entries come again when their ids are gone.
        client.clear_namespace("page-views")
        streams.redis.xgroup_setid(PARTITIONS[1], GROUP, 0)
        code, _ = run_at(datetime.now() + timedelta(days=4), "consume.py", *streams.arguments)
        pending = streams.redis.xpending(PARTITIONS[1], GROUP)["pending"]
        assert (code, pending, client.namespace("page-views").top()) == (1, 25, [])


def test_a_copy_is_not_sent_when_its_id_may_have_expired(client: dkc.Client, key: str) -> None:
    then = datetime.now(timezone.utc) - timedelta(days=1)
    event = f"e1,{then.isoformat()},{key},300"
    assert run_at(then + timedelta(days=3, seconds=1), "meter.py", lines=event) == (1, "e1 too old\n")
    assert run_at(then + timedelta(days=3, seconds=-1), "meter.py", lines=event) == (0, "e1 counted 300\n")
    client.drop_namespace("usage")

    code, output = run_at(then + timedelta(days=9), "top_ten.py", str(then.date()), lines=f"p1,{then.date()},{key}")
    assert (code, output.splitlines()[0], key in output) == (0, "p1 too old", False)


def test_an_early_event_fails_the_job_and_counts_in_a_later_run(client: dkc.Client, key: str) -> None:
    now = datetime.now(timezone.utc)
    before = now - timedelta(hours=2)
    events = f"e1,{now.isoformat()},{key}1,5\ne2,{before.isoformat()},{key}2,7"
    assert run_at(before, "meter.py", lines=events) == (1, "e1 too early\ne2 counted 7\n")
    assert run_at(now, "meter.py", lines=events) == (0, "e1 counted 5\ne2 duplicate 7\n")

    # The month has begun by the job's clock, but not by the cluster's.
    ahead = now + timedelta(days=32)
    assert run_at(ahead, "meter.py", lines=f"e3,{ahead.isoformat()},{key},5") == (1, "e3 too early\n")
    client.drop_namespace("usage")


def test_a_refund_without_a_maximum_counts_above_the_quota(client: dkc.Client, key: str) -> None:
    usage = client.create_namespace(key, maximum=700)
    usage.increment_once("acme", 900, id="use", maximum=1000)
    assert usage.increment_once("acme", -50, id="refund").value == 850
