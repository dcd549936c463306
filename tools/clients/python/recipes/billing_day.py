"""Gives a customer a quota that resets on its own day of the month. Each line of the input: id, date, units."""

import csv
import sys
from datetime import date, timedelta

import dkc

BILLING_DAY = 17  # From 1 to 28, so that every month has it.


def cycle_start(day: date) -> date:
    """Returns the last billing day on or before a day."""
    in_month = day if day.day >= BILLING_DAY else day.replace(day=1) - timedelta(days=1)
    return in_month.replace(day=BILLING_DAY)


with dkc.Client() as client:
    cycles = client.create_namespace("cycles", metered=True, id_ttl=timedelta(days=35), exist_ok=True)
    # Do this once, when the customer signs up. Its own key never resets, so only its cycles are limited.
    client.namespace("cycles:limits").set("acme/cycle:*", 700)
    client.namespace("cycles:limits").set("acme", dkc.UNLIMITED)

    for event, text, units in csv.reader(sys.stdin):
        cycle = f"acme/cycle:{cycle_start(date.fromisoformat(text))}"
        try:
            print(event, cycle, cycles.increment_once(cycle, int(units), also=["acme"], id=event).value)
        except dkc.OutOfBounds:
            print(event, cycle, "refused")
