"""Prints the invoices of the month that contains a date."""

import sys
from datetime import date
from decimal import Decimal

import dkc

with dkc.Client() as client:
    month = client.namespace("usage").at(date.fromisoformat(sys.argv[1]))
    for customer, units in sorted(month.items()):
        print(f"{customer}: {units} units, {units * Decimal('0.02')} EUR")
