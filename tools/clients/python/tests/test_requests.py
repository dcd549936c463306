"""Each method, its errors, and its arguments."""

import math
import pickle
import socket
from collections import Counter
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest
from cluster import PATIENCE, PLAIN, TLS

import dkc
import dkc.aio
from dkc._native import Reply, lib
from dkc._operations import Scope, each_key
from dkc._types import CalendarUnit

Period = int | CalendarUnit | None


def test_counts_are_added_read_set_and_deleted(client: dkc.Client, key: str) -> None:
    assert client.get(key) is None
    assert [client.increment(key), client.increment(key.encode(), -1), client.get(key)] == [1, 0, 0]
    assert client.get(key + "?", local=True) is None
    assert [client.set(key, -(2**63)), client.set(key + "new", 1)] == [0, None]
    with pytest.raises(dkc.Refused) as refused:
        client.increment(key, -1)
    assert refused.value.code is dkc.Code.OVERFLOW
    assert [client.delete(key), client.delete(key)] == [-(2**63), None]


def test_keys_of_any_bytes_come_back_from_top_and_trending(client: dkc.Client, key: str) -> None:
    names = client.create_namespace(key)
    assert [*names.top(), *names.trending(last=60)] == []
    deltas: dict[dkc.Key, int] = {"größe": 4, b"\xff\0": 3, "a": 2, "x" * 1024: 1}
    assert names.increment_many(deltas) == deltas
    assert names.increment_many(Counter(["ß", "a", "ß"])) == {"ß": 2, "a": 3}
    assert names.top(3) == [("größe", 4), ("a", 3), ("\udcff\0", 3)]
    assert names.trending(1, last=timedelta(minutes=5)) == [dkc.Trend("größe", 4, 0)]
    assert names.get_many(["\udcff\0", "b", "b"]) == {"\udcff\0": 3, "b": None}
    assert names.delete_many(["a", "b", "a"]) == {"a": 3, "b": None}
    assert [names.increment_many({}), names.get_many([]), names.delete_many([])] == [{}, {}, {}]


def test_bounds_refuse_or_cap_an_increment(client: dkc.Client, key: str) -> None:
    assert client.increment(key, 3, maximum=3) == 3
    with pytest.raises(dkc.OutOfBounds, match="below 0") as refused:
        client.increment(key, -4, minimum=0)
    error = pickle.loads(pickle.dumps(refused.value))
    assert (error.count, error.minimum, error.maximum, error.resets_at, error.ttl) == (3, 0, None, None, None)
    assert client.increment_capped(key, -4, minimum=0) == dkc.Capped(0, -3)
    assert client.increment_capped(key, 2, maximum=5) == dkc.Capped(2, 2)


def test_a_batch_says_which_keys_were_refused(client: dkc.Client, key: str) -> None:
    with pytest.raises(dkc.Partial) as partial:
        client.increment_many({key + "a": 1, key + "b": 9}, maximum=5)
    assert partial.value.counts == {key + "a": 1}
    assert {name: type(error) for name, error in partial.value.errors.items()} == {key + "b": dkc.OutOfBounds}
    with pytest.raises(dkc.OutOfBounds):
        client.increment_many({key + "a": 9, key + "b": 9}, maximum=5)


@pytest.mark.parametrize(("count", "width", "ttl"), [(17_000, 8, None), (1_100, 1024, None), (4_100, 8, 600)])
def test_a_large_batch_is_split(client: dkc.Client, key: str, count: int, width: int, ttl: int | None) -> None:
    names = client.create_namespace(key)
    deltas = {f"{number:0{width}}": number for number in range(count)}
    with pytest.raises(dkc.Refused) as refused:
        names.increment_many(deltas | {"": 1}, ttl=ttl)
    assert refused.value.code is dkc.Code.TOO_LARGE
    assert names.increment_many(deltas, ttl=ttl) == deltas
    assert names.delete_many(deltas) == deltas


def test_keys_expire(client: dkc.Client, key: str) -> None:
    assert (client.ttl(key), client.expire(key, 60)) == (None, False)
    assert client.increment(key, maximum=1, ttl=timedelta(hours=1)) == 1
    with pytest.raises(dkc.OutOfBounds) as refused:
        client.increment(key, maximum=1, ttl=5)
    assert 3000 < (refused.value.ttl or 0) <= 3660
    assert (client.expire(key, None), client.ttl(key)) == (True, math.inf)
    assert client.set(key, 0, ttl=7200) == 1
    assert 6600 < (client.ttl(key) or 0) <= 7260


def test_a_split_batch_stays_in_the_period_in_which_it_began() -> None:
    scope, keys = Scope(PATIENCE).named("a"), [str(number) for number in range(lib.DKC_BATCH_KEYS_MAX + 1)]
    operation = each_key(scope.request(lib.dkc_increment, None), keys)
    assert next(operation).function == lib.dkc_get
    assert operation.send(Reply(lib.DKC_OK, since=60)).options.at == 60
    applied = Reply(lib.DKC_OK, counts=[1] * lib.DKC_BATCH_KEYS_MAX, codes=bytes(lib.DKC_BATCH_KEYS_MAX))
    assert operation.send(applied).options.at == 60


def test_a_split_batch_leaves_a_period_that_is_not_kept() -> None:
    scope, keys = Scope(PATIENCE).named("a"), [str(number) for number in range(lib.DKC_BATCH_KEYS_MAX + 1)]
    applied = Reply(lib.DKC_OK, counts=[1] * lib.DKC_BATCH_KEYS_MAX, codes=bytes(lib.DKC_BATCH_KEYS_MAX))
    refused = Reply(lib.DKC_REFUSED, code=dkc.Code.NO_PERIOD)
    for is_resent, last, outcome in [
        (True, Reply(lib.DKC_OK, counts=[1], codes=bytes(1)), StopIteration),
        (True, refused, dkc.Partial),
        (False, Reply(lib.DKC_UNKNOWN, code=dkc.Code.NO_PERIOD), dkc.Partial),
    ]:
        operation = each_key(scope.request(lib.dkc_increment, None), keys)
        next(operation)
        operation.send(Reply(lib.DKC_OK, since=60))
        part = operation.send(applied).arguments
        if is_resent:
            resent = operation.send(refused)
            assert (resent.options.at, resent.arguments) == (0, part)
        with pytest.raises(outcome):
            operation.send(last)
    chosen = each_key(scope.at(60).request(lib.dkc_increment, None), keys)
    next(chosen)
    with pytest.raises(dkc.Refused):
        chosen.send(refused)


def test_every_code_of_the_library_has_a_name() -> None:
    codes = {name: getattr(lib, name) for name in dir(lib) if name.startswith("DKC_CODE_")}
    assert codes == {"DKC_CODE_OK": 0} | {f"DKC_CODE_{code.name}": code for code in dkc.Code}


def test_a_namespace_has_periods_and_bounds(client: dkc.Client, key: str) -> None:
    with pytest.raises(dkc.Refused) as missing:
        client.namespace(key).get("a")
    assert missing.value.code is dkc.Code.NO_NAMESPACE
    day = timedelta(days=1)
    client.create_namespace(key, every=day, keep=5, maximum=2)
    earlier = datetime.now(timezone.utc) - 2 * day
    period = client.namespace(key).at(earlier)
    assert period.increment("a", 2) == 2
    with pytest.raises(dkc.OutOfBounds) as refused:
        period.increment("a")
    assert refused.value.resets_at == earlier.replace(hour=0, minute=0, second=0, microsecond=0) + day
    assert (period.at(earlier.date()).get("a"), period.at(earlier.timestamp()).top()) == (2, [("a", 2)])
    assert client.namespace(key).get("a") is None


@pytest.mark.parametrize("maximum", [1, 2])
def test_an_unknown_outcome_is_resolved(client: dkc.Client, key: str, maximum: int) -> None:
    client.increment(key)
    with PLAIN.paused():
        with pytest.raises(dkc.Unknown) as unknown:
            client.increment(key, maximum=maximum, timeout=0.3)
        with pytest.raises(dkc.Unreachable):
            client.get(key, timeout=0.05)
    request_id = unknown.value.request_id
    assert request_id
    assert request_id not in repr(unknown.value)
    with PLAIN.client() as other:
        fate, refused = other.resolve(request_id)
    assert client.get(key) == {dkc.Fate.APPLIED: 2 - refused, dkc.Fate.NOT_APPLIED: 1}[fate]


def test_a_split_batch_says_which_keys_were_not_sent(client: dkc.Client, key: str) -> None:
    client.increment(key)
    deltas = {f"{key}{number:0900}": 1 for number in range(1200)}
    with PLAIN.paused(), pytest.raises(dkc.Partial) as partial:
        client.increment_many(deltas, timeout=0.3)
    errors = list(partial.value.errors.values())
    assert (type(errors[0]), type(errors[-1]), len(errors)) == (dkc.Unknown, dkc.Unreachable, len(deltas))


def test_a_port_without_a_server_is_unreachable(key: str) -> None:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        with dkc.Client([address], timeout=0.1) as client, pytest.raises(dkc.Unreachable):
            client.increment(key)


@pytest.mark.parametrize(("text", "expected"), [("", 15), ("0.5", 0.5), ("250ms", 0.25), ("5s", 5), ("1.5m", 90)])
def test_the_default_timeout_is_that_of_the_environment(
    monkeypatch: pytest.MonkeyPatch, text: str, expected: float
) -> None:
    monkeypatch.setenv("DKC_TIMEOUT", text)
    assert [dkc.Client()._scope.timeout, dkc.aio.Client()._scope.timeout] == [expected, expected]


@pytest.mark.parametrize("text", ["soon", "5x", "0", "-1s"])
def test_an_invalid_timeout_variable_is_an_error_unless_there_is_an_argument(
    monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    monkeypatch.setenv("DKC_TIMEOUT", text)
    with pytest.raises(ValueError, match="DKC_TIMEOUT"):
        dkc.Client()
    assert dkc.Client(timeout=7)._scope.timeout == 7


def test_credentials_and_tokens_are_used(key: str) -> None:
    text = Path(TLS.credentials or "").read_text()
    ca = text[text.index("-----BEGIN") : text.rindex("-----") + 5]
    token = next(line for line in text.splitlines() if line.startswith("token")).split('"')[1]
    with dkc.Client(TLS.endpoints, credentials_text=ca, token=token, timeout=PATIENCE) as client:
        assert client.increment(key) == 1
    anonymous = dkc.Client(TLS.endpoints, credentials_text=ca, timeout=PATIENCE)
    with anonymous, pytest.raises(dkc.Refused) as refused:
        anonymous.get(key)
    assert refused.value.code is dkc.Code.UNAUTHENTICATED


@pytest.mark.parametrize(
    ("expected", "call"),
    [
        (TypeError, lambda client, key: client.increment(7)),
        (TypeError, lambda client, key: client.increment(key, 1.5)),
        (TypeError, lambda client, key: client.increment_many([key])),
        (TypeError, lambda client, key: client.increment_many({key: 1, 7: 1})),
        (TypeError, lambda client, key: client.delete_many(key)),
        (TypeError, lambda client, key: client.namespace(None)),
        (OverflowError, lambda client, key: client.increment(key, 2**63)),
        (ValueError, lambda client, key: client.increment(key, ttl=0)),
        (ValueError, lambda client, key: client.increment(key, timeout=math.nan)),
        (ValueError, lambda client, key: client.namespace("")),
        (ValueError, lambda client, key: client.namespace("a\0b")),
        (ValueError, lambda client, key: client.at(0)),
        (ValueError, lambda client, key: client.at(datetime(2030, 1, 1))),
        (ValueError, lambda client, key: client.create_namespace(key, every=1.5)),
        (ValueError, lambda client, key: client.create_namespace(key, keep=3)),
        (ValueError, lambda client, key: client.resolve("no id")),
        (dkc.Error, lambda client, key: dkc.Client(credentials=key)),
        (ValueError, lambda client, key: dkc.Client([])),
        (dkc.Refused, lambda client, key: client.increment("")),
        (dkc.Refused, lambda client, key: client.increment_many({key: 1, "x" * 1025: 1})),
        (dkc.Refused, lambda client, key: client.top(10_001)),
    ],
)
def test_a_bad_argument_changes_nothing(
    client: dkc.Client, key: str, expected: type[Exception], call: Callable[[Any, str], object]
) -> None:
    with pytest.raises(expected):
        call(client, key)
    assert client.get(key) is None


def test_a_time_as_text_is_refused_with_the_types_that_work(client: dkc.Client) -> None:
    when: Any = "2026-11"
    with pytest.raises(TypeError, match="a date, a datetime or Unix seconds"):
        client.at(when)


def test_the_enums_have_the_values_of_the_header() -> None:
    def constants(prefix: str) -> dict[str, int]:
        return {name.removeprefix(prefix): getattr(lib, name) for name in dir(lib) if name.startswith(prefix)}

    assert {code.name: code.value for code in dkc.Code} | {"OK": 0, "NO_KEY": 22} == constants("DKC_CODE_")
    assert {fate.name: fate.value for fate in dkc.Fate} == constants("DKC_FATE_")


@pytest.mark.parametrize(("every", "other"), [(None, 60), (900, "day"), ("month", 900), ("month", "week")])
def test_exist_ok_needs_only_the_right_to_count(key: str, every: Period, other: Period) -> None:
    with TLS.client() as admin:
        admin.create_namespace(key, every=every, maximum=5)
        token = TLS.create_user(key, "--may", "count", "-n", key, "--home", key)
        with dkc.Client(TLS.endpoints, credentials=TLS.credentials, token=token, timeout=PATIENCE) as user:
            assert user.create_namespace(key, every=every, exist_ok=True).increment("a") == 1
            for name, period, exist_ok in [(key, every, False), (key, other, True), (key + "2", every, True)]:
                with pytest.raises(dkc.Refused) as refused:
                    user.create_namespace(name, every=period, exist_ok=exist_ok)
                assert refused.value.code is dkc.Code.FORBIDDEN
        admin.drop_namespace(key)
