"""Flask-Limiter on each of several nodes, which are killed meanwhile. Prints how many requests each key has passed."""

from __future__ import annotations

import logging
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import flask
import flask_limiter

THREADS = 8
ADDRESSES, LIMIT, END = sys.argv[1].split(","), int(sys.argv[2]), time.monotonic() + int(sys.argv[3])


def application(address: str) -> flask.Flask:
    app = flask.Flask(address)
    limits = f"{LIMIT} per hour"
    flask_limiter.Limiter(lambda: flask.request.args["user"], app=app, default_limits=[limits], storage_uri=f"redis://{address}")
    app.add_url_rule("/", "page", lambda: "page")
    return app


APPLICATIONS = [application(address) for address in ADDRESSES]


def use_up(user: int) -> int:
    """Sends requests until some were refused. Returns how many have passed."""
    statuses: list[int] = []
    while statuses.count(429) < 2:
        statuses.append(random.choice(APPLICATIONS).test_client().get(f"/?user={user}").status_code)
        if statuses[-1] == 500:
            time.sleep(0.02)
    return statuses.count(200)


def main() -> None:
    logging.disable()
    user = 0
    with ThreadPoolExecutor(THREADS) as threads:
        while time.monotonic() < END:
            user += 1
            print(sum(threads.map(use_up, [user] * THREADS)))


main()
