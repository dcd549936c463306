"""Counts from greenlets, with a client that was used before the patching.

Arguments: gevent or eventlet, whether `threading` is patched, and a key.
"""

import importlib
import os
import sys
from collections.abc import Callable
from typing import Any

from cluster import PATIENCE, PLAIN, in_flight, wait_until

import dkc
from dkc import _threads

library, threading, key = sys.argv[1:]
client = PLAIN.client()
client.get(key)
green: Any = importlib.import_module(library)
if library == "gevent":
    importlib.import_module("gevent.monkey").patch_all(thread=threading == "patched")
elif threading == "patched":
    green.monkey_patch()
else:
    green.monkey_patch(thread=False)


def start(count: int) -> list[Callable[[], object]]:
    """Starts greenlets that increment the key. Each function waits for a count, or the type of an error."""

    def increment() -> object:
        try:
            return client.increment(key)
        except dkc.Error as error:
            return type(error)

    greenlets = [green.spawn(increment) for _ in range(count)]
    return [greenlet.get if library == "gevent" else greenlet.wait for greenlet in greenlets]


def open_events() -> int:
    """The number of this process's eventfds."""
    return sum("eventfd" in os.path.realpath(entry.path) for entry in os.scandir("/proc/self/fd"))


# Without the periodic wake-up, a blocked hub or a lost notification makes the test time out.
usual, _threads.SLEEP_SECONDS_MAX = _threads.SLEEP_SECONDS_MAX, 2 * PATIENCE
events = open_events()
assert {result() for result in start(50)} == set(range(1, 51))
readers = [green.spawn(lambda: {client.get(key) for _ in range(50)}) for _ in range(20)]
assert all((reader.get() if library == "gevent" else reader.wait()) == {50} for reader in readers)
assert open_events() < events + 5, "the hub may have opened a few, but the calls have closed theirs"
_threads.SLEEP_SECONDS_MAX = usual

# Calls that wait do not block other greenlets. One that keeps the thread busy makes the poller miss its lease.
with PLAIN.paused():
    results = start(3)
    wait_until(lambda: in_flight(client) == 3)
    client._driver._multiplexer._lease_end = 0
    results += start(1)
    wait_until(lambda: in_flight(client) == 4)
assert {result() for result in results} == set(range(51, 55))

# Greenlets survive a fork, but their calls belong to the parent.
PLAIN.control("pause")
results = start(2)
wait_until(lambda: in_flight(client) == 2)
if (child := os.fork()) == 0:
    os._exit([result() for result in results] != [dkc.Unknown] * 2)
assert os.waitpid(child, 0)[1] == 0

client.close()
assert [result() for result in results] == [dkc.Unknown] * 2
