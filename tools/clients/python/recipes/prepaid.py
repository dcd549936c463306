"""Keeps prepaid credit. Each line of the input: id, `pay` or `use`, customer, units."""

import csv
import sys
from datetime import timedelta

import dkc

with dkc.Client() as client:
    # The ids of payments never expire. Those of usage do, so their TTL must cover the latest redelivery.
    spent = client.create_namespace("credit", metered=True, id_ttl=timedelta(days=35), exist_ok=True)
    counters = {"pay": client.namespace("credit:topups"), "use": spent}
    for event, command, customer, units in csv.reader(sys.stdin):
        try:
            is_new = counters[command].increment_once(customer, int(units), id=event).is_new
            outcome = "counted" if is_new else "duplicate"
        except dkc.OutOfBounds:
            outcome = "refused"
        found = spent.lookup(customer)
        balance = "unlimited" if found.limit is None else found.limit - found.value - found.held
        print(event, outcome, "balance", balance)
