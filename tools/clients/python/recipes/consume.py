"""Counts page views from Redis streams until they are drained. Arguments: the broker's URL, and the streams."""

import sys
import time
from typing import Any

import redis

import dkc

AGE_SECONDS_MAX = 3 * 86400
ID_TTL_SECONDS = 4 * 86400

broker: Any = redis.Redis.from_url(sys.argv[1], protocol=2)
with dkc.Client() as client:
    views = client.create_namespace("page-views", exist_ok=True)
    for partition in sys.argv[2:]:
        # "0" reads what this consumer has received but not acknowledged. ">" reads new entries.
        for start in ("0", ">"):
            while reply := broker.xreadgroup("counters", "consumer-1", {partition: start}, count=500):
                entries = dict(reply[0][1])
                if not entries:
                    break
                events = []
                for offset, entry in entries.items():
                    # An offset begins with the entry's time in milliseconds.
                    if time.time() - int(offset.split(b"-")[0]) / 1000 > AGE_SECONDS_MAX:
                        sys.exit(f"{partition} {offset.decode()} is too old: it may have counted, and lost its id")
                    if 0 < len(page := entry.get(b"page", b"")) <= 1024:
                        events.append(dkc.Event(page, 1, f"{partition}:{offset.decode()}"))
                    else:  # An error would block the partition forever.
                        print("skipped", partition, offset.decode())
                views.increment_events(events, id_ttl=ID_TTL_SECONDS)
                broker.xack(partition, "counters", *entries)
