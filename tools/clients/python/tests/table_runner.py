"""Runs requests.txt with the Python client. tools/xtask/src/clients/table.rs describes the input."""

import math
import sys
from datetime import timedelta
from typing import Any

import dkc


def value_of(word: str) -> Any:  # noqa: ANN401
    return None if word == "-" else int(word) if word[-1].isdigit() else word


def run(client: dkc.Client, line: str) -> object:
    verb, name, key, *words, event, zone, linked, metered, groups, above, one_shard = line.split()
    also = [] if linked == "-" else linked.split(",")
    number, low, high, ttl, at, every, periods, keep, offset, id_ttl = map(value_of, words)
    counters = client if name == "-" else client.namespace(name)
    counters = counters if at is None else counters.at(at)
    match verb:
        case "create" | "ensure":
            keep = 60 if every else None
            client.create_namespace(
                name,
                every=every,
                zone=value_of(zone),
                keep=keep,
                minimum=low,
                maximum=high,
                metered=metered != "-",
                one_shard=one_shard != "-",
                exist_ok=verb == "ensure",
            )
        case "incr" if event != "-":
            try:
                count, is_new = counters.increment_once(
                    key, number, id=event, also=also, minimum=low, maximum=high, id_ttl=id_ttl
                )
                return count if is_new else f"duplicate {count}"
            except dkc.OutOfBounds as error:
                return f"limit {error.count}" if error.is_new else f"duplicate limit {error.count}"
        case "incr":
            try:
                return counters.increment(key, number or 0, minimum=low, maximum=high, ttl=ttl)
            except dkc.OutOfBounds as error:
                return f"limit {error.count}"
        case "reserve":
            try:
                count, held, state = counters.reserve(key, number, id=event, ttl=ttl, also=also, maximum=high)
                return f"{state} {count} {held}"
            except dkc.OutOfBounds as error:
                return f"limit {error.count} {error.held}"
        case "settle":
            count, is_new = counters.settle(key, number, id=event, also=also, id_ttl=id_ttl)
            return count if is_new else f"duplicate {count}"
        case "release":
            return "yes" if counters.release(key, id=event, also=also) else "no"
        case "lookup":
            count, held, state = counters.lookup(key, id=None if event == "-" else event)
            return f"{state} {count} {held}"
        case "correct":
            count, is_new = counters.correct(key, number, id=event, also=also)
            return count if is_new else f"duplicate {count}"
        case "allowed":
            return str(counters.lookup(key).limit).lower()
        case "holds":
            return " ".join(str(hold.amount) for hold in counters.holds(key))
        case "erase":
            counters.erase(key)
        case "usage":
            listed = counters.usage(above=value_of(above), groups=groups != "-")
            return " ".join(
                f"{key}={count}+{held}/{'' if limit is None else limit}" for key, count, held, limit in listed
            )
        case "list":
            return " ".join(f"{key}={count}" for key, count in counters.items(key.lstrip("-"), groups=groups != "-"))
        case "cap":
            return counters.increment_capped(key, number or 0, minimum=low, maximum=high)[0]
        case "get":
            return counters.get(key) or 0
        case "delete":
            return counters.delete(key) or 0
        case "set":
            counters.set(key, number or 0, ttl=ttl)
        case "expire":
            counters.expire(key, ttl)
        case "expires":
            return "no" if counters.ttl(key) in (None, math.inf) else "yes"
        case "series":
            return " ".join(str(count) for _, count in counters.series(key, periods=periods or 0))
        case "top":
            return " ".join(f"{key}={count}" for key, count in counters.top(number or 0, periods=periods))
        case "range":
            return " ".join(f"{key}={count}" for key, count in counters.top(number, offset=offset))
        case "rank":
            return counters.rank(key) or 0
        case "keys":
            return counters.count_keys(minimum=low, maximum=high)
        case "settings":
            found = client.namespaces()[name]
            period = found.every.seconds if isinstance(found.every, timedelta) else found.every or 0
            return (
                f"{found.minimum} {found.maximum} {period} {'in ' + found.zone if found.zone else ''} {found.keep or 0}"
            )
        case "change":
            client.set_namespace(name, keep=keep, minimum=low or ..., maximum=high or ...)
        case "close":
            client.close_periods(name, through=at)
        case "reopen" if at is None:
            client.reopen_all_periods(name)
        case "reopen":
            client.reopen_period(name, at=at)
        case "clear":
            client.clear_namespace(name)
        case "drop":
            client.drop_namespace(name)
        case _:
            return "no such verb"
    return "ok"


def main() -> None:
    with dkc.Client() as client:
        for line in sys.stdin:
            try:
                result = run(client, line)
            except ValueError:
                result = "invalid"
            except dkc.PeriodClosed:
                result = "closed"
            except dkc.Refused:
                result = "refused"
            print(result, flush=True)


if __name__ == "__main__":
    main()
