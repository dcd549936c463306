"""Meters calls whose cost is known only afterwards. Each input line: time with UTC offset, command, arguments."""

import csv
import sys
from collections.abc import Callable
from datetime import datetime, timedelta

import dkc

ESTIMATE = 400  # The most that one call can use.
CALL_TIME_MAX = timedelta(minutes=5)


def call_model(prompt: str) -> int:
    """Stands for the real work, and returns the units that it has used."""
    if not prompt:
        raise ValueError("the prompt is empty")
    return min(10 * len(prompt), ESTIMATE)


def limit(_: datetime, key: str, units: str) -> str:
    """Sets the monthly limit of a customer or a team. 0 suspends it."""
    client.namespace("tokens:limits").set(key, int(units))
    return f"{key} may use {units}"


def top_up(time: datetime, customer: str, units: str, payment: str) -> str:
    """Raises the limit for one month, once per payment."""
    total = client.namespace("tokens:topups").at(time).increment_once(customer, int(units), id=payment).value
    return f"{customer} has {total} extra"


def call(time: datetime, customer: str, team: str, request: str, prompt: str) -> str:
    """Makes a call if the customer and the team both have room for it."""
    try:
        hold = tokens.at(time).hold(customer, ESTIMATE, also=[f"{customer}/{team}"], id=request, ttl=CALL_TIME_MAX)
    except dkc.OutOfBounds as error:
        return f"{request} refused: {error.key} has used {error.count} and holds {error.held} of {error.maximum}"
    if not hold:
        return f"{request} already served"

    try:
        units = call_model(prompt)
    except ValueError as error:  # No worker can serve this call. After any other failure, leave the hold to expire.
        hold.release()
        return f"{request} failed: {error}"
    hold.settle(units)
    return f"{request} used {units}"


def used(time: datetime, customer: str, team: str, request: str, units: str) -> str:
    """Counts a call from the application's log, unless it is in the counts already."""
    counted = tokens.at(time).settle(customer, int(units), also=[f"{customer}/{team}"], id=request)
    return f"{request} {'counted' if counted.is_new else 'already counted'}"


def correct(time: datetime, customer: str, team: str, ticket: str, units: str) -> str:
    """Changes the counts of a month once per ticket, even if it is closed."""
    total = tokens.at(time).correct(customer, int(units), also=[f"{customer}/{team}"], id=ticket).value
    return f"{customer} has used {total}"


def erase(_: datetime, customer: str) -> str:
    """Removes a customer from all months, with its teams, limits and top-ups."""
    tokens.erase(customer)
    return f"{customer} is erased"


def report(time: datetime) -> str:
    """Closes a month, and returns its usage. The teams are left out, or each call would be billed twice."""
    client.close_periods("tokens", through=time)
    return "usage: " + ", ".join(f"{key} {units}" for key, units in sorted(tokens.at(time).items(groups=True)))


COMMANDS: dict[str, Callable[..., str]] = {f.__name__: f for f in (limit, top_up, call, used, correct, erase, report)}

with dkc.Client() as client:
    # The id TTL must cover the oldest call that is sent again.
    tokens = client.create_namespace(
        "tokens", every="month", zone="Europe/Berlin", id_ttl=timedelta(days=35), metered=True, exist_ok=True
    )
    for text, command, *arguments in csv.reader(sys.stdin):
        if (time := datetime.fromisoformat(text)).tzinfo is None:
            sys.exit(f"{text} has no UTC offset")
        print(COMMANDS[command](time, *arguments))
