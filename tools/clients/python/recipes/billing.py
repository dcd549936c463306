"""Bills calls whose cost is known only afterwards. Each line of the input: time with UTC offset, command, arguments."""

import csv
import sys
from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import dkc

ZONE = "Europe/Berlin"
PLANS = {"basic": 700, "pro": 2000}  # Units per month.
FEES = {0: 0, 700: 10, 2000: 25}  # EUR per month, by the plan's units.
PRICE = Decimal("0.02")  # EUR per unit.
ESTIMATE = 400  # The most that one call can use.
CALL_TIME_MAX = timedelta(minutes=5)


def call_model(prompt: str) -> int:
    """Stands for the real work, and returns the units that it has used."""
    if not prompt:
        raise ValueError("the prompt is empty")
    return min(10 * len(prompt), ESTIMATE)


def saved_plan(customer: str, ended: date) -> int:
    """Returns the plan with which a month ended. Limits have no history, so the first call saves it."""
    plans = client.create_namespace("plans", every="month", zone=ZONE, exist_ok=True).at(ended)
    saved = plans.get(customer)
    return plans.increment_once(customer, limits.get(customer) or 0, id="plan").value if saved is None else saved


def plan(time: datetime, customer: str, name: str) -> str:
    """Starts or changes a plan. The previous month may not be invoiced yet, so its plan is saved first."""
    saved_plan(customer, time.date().replace(day=1) - timedelta(days=1))
    limits.set(customer, PLANS[name])
    return f"{customer} has {name}"


def cap(_: datetime, customer: str, team: str, units: str) -> str:
    """Limits a team's share of each month."""
    limits.set(f"{customer}/{team}", int(units))
    return f"{team} has {units}"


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
    except ValueError as error:  # After any other failure, the hold expires by itself.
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


def invoice(time: datetime) -> str:
    """Closes a month, and returns its invoices. The teams are left out, or each call would be billed twice."""
    client.close_periods("tokens", through=time)
    counts = dict(tokens.at(time).items(groups=True))
    lines = []
    for customer in sorted(counts.keys() | dict(limits.items(groups=True))):
        fee, units = FEES[saved_plan(customer, time.date())], counts.get(customer, 0)
        lines.append(f"invoice for {customer}: fee {fee} + {units} units = EUR {fee + units * PRICE}")
    return "\n".join(lines)


COMMANDS: dict[str, Callable[..., str]] = {f.__name__: f for f in (plan, cap, top_up, call, used, correct, invoice)}

with dkc.Client() as client:
    # A customer without a plan gets the maximum of 0. The id TTL must cover the oldest call that is sent again.
    tokens = client.create_namespace(
        "tokens", every="month", zone=ZONE, maximum=0, id_ttl=timedelta(days=35), metered=True, exist_ok=True
    )
    limits = client.namespace("tokens:limits")
    for text, command, *arguments in csv.reader(sys.stdin):
        if (time := datetime.fromisoformat(text)).tzinfo is None:
            sys.exit(f"{text} has no UTC offset")
        print(COMMANDS[command](time.astimezone(ZoneInfo(ZONE)), *arguments))
