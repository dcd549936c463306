"""Runs the programs and the commands of docs/recipes.md."""

import re
import shlex
import subprocess
import sys
from collections import Counter
from datetime import date, timedelta

import broker
from broker import GROUP, PARTITIONS, RECIPES
from cluster import PATIENCE

import dkc

PAGE = (RECIPES.parents[3] / "docs/recipes.md").read_text()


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
        command = f"{shlex.quote(sys.executable)} {arguments}"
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
