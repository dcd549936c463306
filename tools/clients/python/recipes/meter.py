"""Meters usage. Each line of the input is an event: id, time, customer, units."""

import csv
import sys
from datetime import datetime, timedelta

import dkc

with dkc.Client() as client:
    usage = client.create_namespace("usage", every="month", zone="Europe/Berlin", keep=12, maximum=700, exist_ok=True)
    for event, time, customer, units in csv.reader(sys.stdin):
        month = usage.at(datetime.fromisoformat(time))
        try:
            total, is_new = month.increment_once(customer, int(units), id=event, id_ttl=timedelta(days=3))
            print(event, "counted" if is_new else "duplicate", total)
        except dkc.OutOfBounds as error:
            print(event, "over quota", error.count)
        except dkc.Refused as error:
            if error.code not in (dkc.Code.OTHER_CONTENT, dkc.Code.NO_PERIOD, dkc.Code.TOO_LARGE):
                raise  # The event is not at fault: run the job again.
            print(event, "rejected:", dkc.Code(error.code).name)
