"""Runs requests.txt with the Python client. tools/xtask/src/clients/table.rs describes the input."""

import math
import sys

import dkc


def run(client: dkc.Client, line: str) -> object:
    verb, name, key, *numbers = line.split()
    number, low, high, ttl, at, every = (None if word == "-" else int(word) for word in numbers)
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
