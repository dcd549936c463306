"""Runs requests.txt with the Python client. tools/xtask/src/clients/table.rs describes the input."""

import math
import sys

import dkc


def run(client: dkc.Client, line: str) -> object:
    verb, name, key, *numbers = line.split()
    number, low, high, ttl, at, every, periods, keep = (None if word == "-" else int(word) for word in numbers)
    counters = client if name == "-" else client.namespace(name)
    counters = counters if at is None else counters.at(at)
    match verb:
        case "create" | "ensure":
            keep = 60 if every else None
            client.create_namespace(name, every=every, keep=keep, minimum=low, maximum=high, exist_ok=verb == "ensure")
        case "incr":
            try:
                return counters.increment(key, number or 0, minimum=low, maximum=high, inherit_bounds=True, ttl=ttl)
            except dkc.OutOfBounds as error:
                return f"limit {error.count}"
        case "cap":
            return counters.increment_capped(key, number or 0, minimum=low, maximum=high, inherit_bounds=True)[0]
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
        case "top" | "list":
            rows = counters.top(number or 0, periods=periods) if verb == "top" else counters.items(key.lstrip("-"))
            return " ".join(f"{key}={count}" for key, count in rows)
        case "rank":
            return counters.rank(key) or 0
        case "settings":
            found = client.namespaces()[name]
            return f"{found.minimum} {found.maximum} {found.every.seconds if found.every else 0} {found.keep or 0}"
        case "change":
            client.set_namespace(name, keep=keep, minimum=low or ..., maximum=high or ...)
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
            except dkc.Refused:
                result = "refused"
            print(result, flush=True)


if __name__ == "__main__":
    main()
