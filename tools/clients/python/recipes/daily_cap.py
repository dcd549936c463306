"""Caps a customer per month, per day and per user. Each line of the input: id, time with UTC offset, user, units."""

import csv
import sys
from datetime import datetime
from zoneinfo import ZoneInfo

import dkc

ZONE = "Europe/Berlin"

with dkc.Client() as client:
    capped = client.create_namespace("capped", every="month", zone=ZONE, metered=True, exist_ok=True)
    # Do this once, when the customer signs up.
    for key, limit in {"acme/day:*": 100, "acme/user:*": 80, "acme": 1000}.items():
        client.namespace("capped:limits").set(key, limit)

    for event, text, user, units in csv.reader(sys.stdin):
        time = datetime.fromisoformat(text).astimezone(ZoneInfo(ZONE))
        also = [f"acme/day:{time.date()}", f"acme/user:{user}"]
        try:
            print(event, "counted", capped.at(time).increment_once("acme", int(units), also=also, id=event).value)
        except dkc.OutOfBounds as error:
            print(event, "refused by", error.key.partition(":")[0])
