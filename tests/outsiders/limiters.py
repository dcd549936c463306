"""Runs unmodified rate limiters for Python. Each function makes one with a limit of 3 in a window of some seconds."""

from __future__ import annotations

import asyncio
import datetime
import sys
import time
from collections.abc import Callable
from typing import Any

import django.conf
import fastapi
import fastapi_limiter.depends
import flask
import flask_limiter
import limits
import redis
import redis.asyncio
import redis_rate_limit
import slowapi
import slowapi.errors
import throttled

# Makes one attempt, and returns whether it may pass.
Attempt = Callable[[], bool]

URL = f"redis://127.0.0.1:{sys.argv[1]}"
LOOP = asyncio.new_event_loop()
django.conf.settings.configure(
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL},
    }
)


def passes(call: Callable[[], object], refusal: type[Exception]) -> Attempt:
    def attempt() -> bool:
        try:
            call()
        except refusal:
            return False
        return True

    return attempt


def web_request(key: str) -> Any:
    app = fastapi.FastAPI()
    return fastapi.Request({"type": "http", "path": f"/{key}", "method": "GET", "headers": [], "client": (key, 1), "app": app})


def with_limits(key: str, seconds: int) -> Attempt:
    limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.RedisStorage(URL))
    return lambda: limiter.hit(limits.RateLimitItemPerSecond(3, seconds), key)


def with_flask_limiter(key: str, seconds: int) -> Attempt:
    app = flask.Flask(key)
    limit = f"3 per {seconds} seconds"
    flask_limiter.Limiter(lambda: key, app=app, default_limits=[limit], storage_uri=URL, headers_enabled=True)
    app.add_url_rule("/", "page", lambda: "page")
    return lambda: {200: True, 429: False}[app.test_client().get("/").status_code]


def with_slowapi(key: str, seconds: int) -> Attempt:
    def page(request: fastapi.Request) -> fastapi.Response:
        return fastapi.Response()

    limited = slowapi.Limiter(key_func=lambda: key, storage_uri=URL).limit(f"3 per {seconds} seconds")(page)
    return passes(lambda: limited(web_request(key)), slowapi.errors.RateLimitExceeded)


def with_fastapi_limiter(key: str, seconds: int) -> Attempt:
    LOOP.run_until_complete(fastapi_limiter.FastAPILimiter.init(redis.asyncio.from_url(URL)))
    limiter = fastapi_limiter.depends.RateLimiter(times=3, seconds=seconds)
    return passes(lambda: LOOP.run_until_complete(limiter(web_request(key), fastapi.Response())), fastapi.HTTPException)


def with_throttled(key: str, seconds: int) -> Attempt:
    quota = throttled.per_duration(datetime.timedelta(seconds=seconds), 3)
    limiter = throttled.Throttled(using="fixed_window", quota=quota, store=throttled.RedisStore(server=URL))
    return lambda: not limiter.limit(key).limited


def with_redis_rate_limit(key: str, seconds: int) -> Attempt:
    limiter = redis_rate_limit.RateLimit("page", key, 3, seconds, redis.ConnectionPool.from_url(URL))
    return passes(limiter.increment_usage, redis_rate_limit.TooManyRequests)


def with_django_ratelimit(cache: str) -> Callable[[str, int], Attempt]:
    def make(key: str, seconds: int) -> Attempt:
        # It reads the settings when it is imported.
        from django.http import HttpRequest
        from django_ratelimit.core import is_ratelimited

        def attempt() -> bool:
            django.conf.settings.RATELIMIT_USE_CACHE = cache
            return not is_ratelimited(HttpRequest(), group=key, key=lambda *_: key, rate=f"3/{seconds}s", increment=True)

        return attempt

    return make


def with_transaction(key: str, seconds: int) -> Attempt:
    counts = redis.Redis.from_url(URL)

    def attempt() -> bool:
        transaction = counts.pipeline()
        transaction.incr(key)
        transaction.expire(key, seconds, nx=True)
        return int(transaction.execute()[0]) <= 3

    return attempt


def with_increx(key: str, seconds: int) -> Attempt:
    counts = redis.Redis.from_url(URL)
    return lambda: int(counts.execute_command("INCREX", key, "UBOUND", 3, "EX", seconds, "ENX")[1]) == 1


LIMITERS = {
    "limits": with_limits,
    "Flask-Limiter": with_flask_limiter,
    "slowapi": with_slowapi,
    "fastapi-limiter": with_fastapi_limiter,
    "throttled-py": with_throttled,
    "python-redis-rate-limit": with_redis_rate_limit,
    "django-ratelimit on RedisCache": with_django_ratelimit("default"),
    "django-ratelimit on django-redis": with_django_ratelimit("django-redis"),
    "redis-py with MULTI": with_transaction,
    "redis-py with INCREX": with_increx,
}
# Some libraries align windows to multiples of their length. A window of this length does not end during the test.
LONG_SECONDS = 1_500_000_000


def main() -> None:
    long = [make(f"long {name}", LONG_SECONDS) for name, make in LIMITERS.items()]
    passed = [sum(attempt() for _ in range(10)) for attempt in long]
    short = [make(f"short {name}", 1) for name, make in LIMITERS.items()]
    were_refused = [not all(attempt() for _ in range(100)) for attempt in short]
    time.sleep(3)
    for name, count, was_refused, attempt in zip(LIMITERS, passed, were_refused, short):
        print(f"{name}: passed {count} of 10, and a short limit has {'ended' if was_refused and attempt() else 'failed'}")


main()
