"""A web application that allows each address 100 requests an hour, and 5 at once."""

import math
from collections.abc import Callable
from typing import Any

import dkc

client = dkc.Client(timeout=0.25)  # A cluster in trouble must not hold the workers.


def app(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    """Replies to a request."""
    bucket = f"ip:{environ['REMOTE_ADDR']}"
    try:
        wait = client.throttle(bucket, rate=100, per=3600, burst=5).retry_after
    except dkc.Error as error:
        print(f"not limited: {error}", file=environ["wsgi.errors"])
        wait = 0  # Let it pass. For a login, refuse it instead.
    if wait:
        start_response("429 Too Many Requests", [("Retry-After", str(math.ceil(wait)))])
        return []
    start_response("200 OK", [])
    return [b"hello\n"]
