"""A WSGI application that counts its requests. Its client is used before gunicorn forks the workers."""

from collections.abc import Callable
from typing import Any

from cluster import PLAIN

client = PLAIN.client()
client.increment("python-web-app-starts")


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    start_response("200 OK", [])
    return [b"%d" % client.increment(environ["PATH_INFO"])]
