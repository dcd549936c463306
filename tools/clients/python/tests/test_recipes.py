"""Runs the programs and the commands of the manual's pages on metering, rate limits and leaderboards."""

import importlib.util
import io
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections import Counter
from datetime import date, datetime, time, timedelta, timezone
from pathlib import Path
from types import ModuleType
from zoneinfo import ZoneInfo

import broker
import pytest
from broker import GROUP, PARTITIONS, RECIPES
from cluster import PATIENCE, TLS

import dkc

DOCS = RECIPES.parents[3] / "docs"
PAGE = "".join((DOCS / f"{name}.md").read_text() for name in ("metering", "rate-limits", "leaderboards"))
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


def test_the_commands_print_what_the_page_shows(client: dkc.Client, tmp_path: Path) -> None:
    shutil.copytree(RECIPES, tmp_path, dirs_exist_ok=True)
    # tests/it/readme.rs runs the blocks that only call `dkc`.
    blocks = "".join(block for block in re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL) if "python " in block)
    command = re.compile(r"^\$ (.*<<END\n(?:.*\n)*?END\n|.*\n)", re.MULTILINE)
    script = f'python() {{ {shlex.quote(sys.executable)} "$@"; }}\n' + "".join(command.findall(blocks))
    printed = subprocess.check_output(["sh", "-e", "-c", script], cwd=tmp_path, text=True, timeout=PATIENCE)
    assert printed == command.sub("", blocks)
    for name in ("tokens", "credit", "capped", "cycles", "watched"):
        client.drop_namespace(name)


def billing(when: datetime, *commands: str, environment: dict[str, str] | None = None) -> tuple[int, list[str]]:
    """The exit code and the output of the billing recipe."""
    command, lines = (
        [sys.executable, str(RECIPES / "billing.py")],
        "".join(f"{when.isoformat()},{one}\n" for one in commands),
    )
    ended = subprocess.run(command, input=lines, env=environment, stdout=subprocess.PIPE, text=True, timeout=PATIENCE)
    return ended.returncode, ended.stdout.splitlines()


def test_a_report_has_each_served_call_once_after_a_crash_and_a_restore(client: dkc.Client, tmp_path: Path) -> None:
    noon = datetime.combine(date.today().replace(day=1) - timedelta(days=2), time(12), timezone.utc)

    def run_dkc(*arguments: str) -> None:
        subprocess.run([os.environ["DKC_TEST_CLI"], *arguments], cwd=tmp_path, check=True, timeout=PATIENCE)

    assert billing(noon, "call,acme,red,r0,Hello") == (0, ["r0 refused: acme has used 0 and holds 0 of 0"])
    assert billing(noon, "limit,acme,700", "call,acme,red,r1,Hello") == (0, ["acme may use 700", "r1 used 50"])
    assert billing(noon, "limit,bolt,555", "call,bolt,red,r1,Hi") == (0, ["bolt may use 555", "r1 used 20"])
    run_dkc("backup", "night.dkc")
    assert billing(noon, "call,acme,red,r2,Hello again", "erase,bolt") == (0, ["r2 used 110", "bolt is erased"])

    # Another worker dies after its call.
    client.namespace("tokens").at(noon).hold("acme", 400, also=["acme/red"], id="r3", ttl=3600)
    assert billing(noon, "call,acme,red,r4,Hi") == (0, ["r4 refused: acme has used 160 and holds 400 of 700"])

    client.drop_namespace("tokens")
    run_dkc("restore", "night.dkc", "-n", "tokens")
    log = ["used,acme,red,r1,50", "used,acme,red,r2,110", "used,acme,red,r3,40"]
    assert billing(noon, *log) == (0, ["r1 already counted", "r2 counted", "r3 counted"])
    assert billing(noon, "report") == (0, ["usage: acme 200, bolt 20"])
    assert billing(noon, "erase,bolt", "report") == (0, ["bolt is erased", "usage: acme 200"])

    assert billing(noon, "call,acme,red,r7,Hello") == (1, [])
    assert billing(noon.replace(tzinfo=None), "report") == (1, [])
    assert billing(noon, "report") == (0, ["usage: acme 200"])
    client.drop_namespace("tokens")


def test_each_day_has_its_own_cap_and_old_days_are_erased(client: dkc.Client) -> None:
    day = (date.today().replace(day=1) - timedelta(days=9)).replace(day=10)
    midnight = datetime.combine(day, time(), ZoneInfo("Europe/Berlin")).astimezone(timezone.utc)
    events = f"e1,{(midnight - timedelta(seconds=1)).isoformat()},ann,70\ne2,{midnight.isoformat()},bob,70"
    assert run_at(midnight, "daily_cap.py", lines=events) == (0, "e1 counted 70\ne2 counted 140\n")

    assert run_at(midnight, "prune.py", "capped", str(day)) == (0, f"erased acme/day:{day.replace(day=9)}\n")
    kept = {"acme": 140, f"acme/day:{day}": 70, "acme/user:ann": 70, "acme/user:bob": 70}
    assert dict(client.namespace("capped").at(day).items()) == kept
    assert client.namespace("capped:limits").get("acme/day:*") == 100
    client.drop_namespace("capped")


def test_workers_need_only_increment_and_billing_needs_only_bill(key: str, tmp_path: Path) -> None:
    then = datetime.now(timezone.utc).replace(day=1) - timedelta(days=9)
    admin = os.environ | {"DKC_ENDPOINTS": TLS.endpoints, "DKC_CREDENTIALS": str(TLS.credentials)}
    assert billing(then, "limit,acme,700", environment=admin)[0] == 0

    def user(permission: str, *namespaces: str) -> dict[str, str]:
        create = [os.environ["DKC_TEST_CLI"], "user", "create", f"{key}-{permission}", "--may", permission]
        credentials = tmp_path / permission
        credentials.write_bytes(subprocess.check_output([*create, *namespaces], env=admin, timeout=PATIENCE))
        return admin | {"DKC_CREDENTIALS": str(credentials)}

    worker, office = user("increment", "-n", "tokens", "--home", "tokens"), user("bill", "-n", "tokens")
    served = billing(then, "call,acme,red,r1,Hello", "used,acme,red,r1,50", environment=worker)
    assert served == (0, ["r1 used 50", "r1 already counted"])
    for command in ("limit,acme/red,900", "top_up,acme,5,pay", "correct,acme,red,t1,5", "report", "erase,acme"):
        assert [billing(then, command, environment=who)[0] for who in (worker, office)] == [1, 0], command


def test_an_invoiced_month_is_saved_corrected_and_merged_once(client: dkc.Client, key: str, tmp_path: Path) -> None:
    day = date.today() - timedelta(days=40)
    usage = client.create_namespace(key, every="month", keep=3, maximum=700)
    month = usage.at(day)
    for customer, units in (("4711", 650), ("old", 300), ("new", 600)):
        month.increment_once(customer, units, id="e1")
    (block,) = re.findall(r"```sh\n(.*?)```", (DOCS / "metering.md").read_text(), re.DOTALL)
    script = 'dkc() { "$DKC_TEST_CLI" "$@"; }\n' + block.replace("usage", key).replace("2026-12", f"{day:%Y-%m}")
    script = script.replace("acme", "4711")

    # The second run changes nothing, so `diff` succeeds.
    for code, changed in ((1, 3), (0, 0)):
        ended = subprocess.run(["sh", "-e", "-c", script], cwd=tmp_path, stdout=subprocess.PIPE, timeout=PATIENCE)
        assert (ended.returncode, ended.stdout.count(b"> ")) == (code, changed)
    month.increment_once("old", 300, id="e1")
    with pytest.raises(dkc.PeriodClosed):
        month.increment("old")
    assert (dict(month.items()), usage.top()) == ({"4711": 610, "old": 0, "new": 900}, [])


def test_months_and_weeks_begin_at_local_midnight(client: dkc.Client, key: str) -> None:
    recent = date.today() - timedelta(days=3)
    first = recent.replace(day=1)
    midnight = datetime(first.year, first.month, 1, tzinfo=ZoneInfo("Europe/Berlin"))
    events = f"e1,{(midnight - timedelta(seconds=1)).isoformat()},{key},650\ne2,{midnight.isoformat()},{key},60"
    assert run_at(midnight, "meter.py", lines=events) == (0, "e1 counted 650\ne2 counted 60\n")
    assert client.namespace("usage").at(first - timedelta(days=1)).get(key) == 650

    client.close_periods("usage", through=first - timedelta(days=1))
    assert run_at(midnight, "meter.py", lines=events.replace("e1,", "e3,")) == (1, "e3 month closed\ne2 duplicate 60\n")
    client.reopen_all_periods("usage")

    monday = recent - timedelta(days=recent.weekday())
    plays = f"p1,{monday - timedelta(days=1)},{key}\np2,{monday},{key}"
    assert f"{key}: 1\n" in run_at(datetime.combine(monday, time(12)), "top_ten.py", str(monday), lines=plays)[1]


def load(name: str) -> ModuleType:
    """Imports a recipe."""
    spec = importlib.util.spec_from_file_location(name, RECIPES / f"{name}.py")
    assert spec
    assert spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_limiter_refuses_the_sixth_request_and_lets_it_pass_after_an_error(
    client: dkc.Client, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors = io.StringIO()
    replies: list[tuple[str, list[tuple[str, str]]]] = []

    def request() -> None:
        limiter.app({"REMOTE_ADDR": key, "wsgi.errors": errors}, lambda *reply: replies.append(reply))

    # This server never replies.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("DKC_ENDPOINTS", f"127.0.0.1:{silent.getsockname()[1]}")
        limiter = load("limiter")
        request()
    assert (replies.pop(), errors.getvalue()[:12]) == (("200 OK", []), "not limited:")

    # The recipe's own timeout is too short for a loaded machine.
    monkeypatch.setattr(limiter, "client", client)
    for _ in range(6):
        request()
    assert [status[:3] for status, _ in replies] == ["200"] * 5 + ["429"]
    assert 1 <= int(dict(replies[-1][1])["Retry-After"]) <= 36


def test_a_refused_call_takes_from_no_limit_and_a_late_refund_leaves_no_key(
    client: dkc.Client, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits = load("limits")
    monkeypatch.setattr(limits, "client", client)
    ann = f"{key}:ann"
    bob = f"{key}:bob"
    calls = [(ann, 900), (ann, 200), (bob, 700), (bob, 1), (bob, 1), (bob, 1), (bob, 1)]
    assert [limits.admit(user, key, units) for user, units in calls] == [True, False, False, True, True, True, False]
    assert client.get_many([ann, bob, key]) == {ann: 900, bob: 3, key: 903}

    client.delete(ann)
    limits.refund(ann, 400)
    assert client.get(ann) is None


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


def test_a_time_without_an_offset_fails_the_job_but_not_the_next_event(client: dkc.Client, key: str) -> None:
    now = datetime.now(timezone.utc)
    events = f"e1,{now.replace(tzinfo=None).isoformat()},{key},5\ne2,{now.isoformat()},{key},7"
    assert run_at(now, "meter.py", lines=events) == (1, "e1 no UTC offset\ne2 counted 7\n")
    client.drop_namespace("usage")


def test_a_refund_without_a_maximum_counts_above_the_quota(client: dkc.Client, key: str) -> None:
    usage = client.create_namespace(key, maximum=700)
    usage.increment_once("acme", 900, id="use", maximum=1000)
    assert usage.increment_once("acme", -50, id="refund").value == 850
