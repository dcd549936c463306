"""Threads and signals on one blocking client."""

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from cluster import PATIENCE, PLAIN, in_flight, wait_until

import dkc


@contextmanager
def handling(number: signal.Signals, handler: Callable[..., object]) -> Iterator[None]:
    previous = signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, previous)


def interrupt_when_in_flight(client: dkc.Client, requests: int) -> None:
    wait_until(lambda: in_flight(client) == requests)
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


def test_32_threads_have_their_requests_in_flight_together(client: dkc.Client, key: str) -> None:
    with ThreadPoolExecutor(32) as pool:
        with PLAIN.paused():
            counts = pool.map(lambda _: client.increment(key), range(3200))
            # This thread runs while the others wait, so they have released the GIL.
            wait_until(lambda: in_flight(client) == 32)
        assert sorted(counts) == list(range(1, 3201))


def test_threads_wait_for_room(key: str) -> None:
    with PLAIN.client(requests_max=2) as client, ThreadPoolExecutor(8) as pool:
        with PLAIN.paused():
            counts = pool.map(lambda _: client.increment(key), range(200))
            wait_until(lambda: in_flight(client) == 2)
            with pytest.raises(dkc.Unreachable, match="not sent"):
                client.increment(key, timeout=0.05)
        assert sorted(counts) == list(range(1, 201))


def test_threads_get_room_in_order(key: str) -> None:
    threads = 8
    with PLAIN.client(requests_max=1) as client, ThreadPoolExecutor(threads) as pool:
        calls = client._driver._multiplexer._calls

        def begin(number: int) -> Future[int]:
            future = pool.submit(client.increment, key)
            wait_until(lambda: len(calls) > number)
            return future

        with PLAIN.paused():
            futures = [begin(number) for number in range(threads)]
        assert [future.result() for future in futures] == list(range(1, threads + 1))


@pytest.mark.parametrize("others", [0, 2])
def test_ctrl_c_ends_a_call_and_the_client_goes_on(client: dkc.Client, key: str, others: int) -> None:
    client.increment(key)
    with handling(signal.SIGINT, signal.default_int_handler), ThreadPoolExecutor() as pool:
        with PLAIN.paused():
            waiting = [pool.submit(client.increment, key) for _ in range(others)]
            wait_until(lambda: in_flight(client) == others)
            pool.submit(interrupt_when_in_flight, client, others + 1)
            with pytest.raises(KeyboardInterrupt):
                client.increment(key + "interrupted", timeout=1e6)
        assert {future.result() for future in waiting} == set(range(2, others + 2))
    assert client.increment(key) == others + 2


def test_interrupts_at_any_point_lose_no_result_of_another_thread(client: dkc.Client, key: str) -> None:
    is_armed = False

    def interrupt(*_: object) -> None:
        nonlocal is_armed
        if is_armed:
            is_armed = False
            raise KeyboardInterrupt

    with handling(signal.SIGALRM, interrupt), ThreadPoolExecutor(2) as pool:
        futures = [pool.submit(client.increment, key) for _ in range(500)]
        signal.setitimer(signal.ITIMER_REAL, 0.001, 0.0013)
        try:
            while not futures[-1].done():
                with suppress(KeyboardInterrupt):
                    is_armed = True
                    client.get(key)
                    is_armed = False
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
        assert sorted(future.result(PATIENCE) for future in futures) == list(range(1, 501))


def test_a_signal_handler_can_close_the_client_that_waits(client: dkc.Client, key: str) -> None:
    def close(*_: object) -> None:
        try:
            client.close()
        except RuntimeError:
            # The signal came before the call began to wait.
            pool.submit(interrupt_when_in_flight, client, 1)

    with handling(signal.SIGINT, close), ThreadPoolExecutor() as pool, PLAIN.paused():
        pool.submit(interrupt_when_in_flight, client, 1)
        with pytest.raises(dkc.Unreachable):
            client.get(key, timeout=1e6)


def test_a_shared_client_keeps_the_gil_in_the_library(client: dkc.Client, key: str) -> None:
    # With this interval, the other thread runs only while this one has released the GIL.
    def watch() -> None:
        while not done.is_set():
            seen.add(client._driver._handle.busy)
            time.sleep(0)

    seen: set[bool] = set()
    done, interval = threading.Event(), sys.getswitchinterval()
    with ThreadPoolExecutor() as pool:
        pool.submit(client.increment, key).result()
        sys.setswitchinterval(PATIENCE)
        try:
            pool.submit(watch)
            for _ in range(300):
                client.increment(key)
        finally:
            done.set()
            sys.setswitchinterval(interval)
    assert seen == {False}


def test_a_shared_client_converts_all_arguments(client: dkc.Client, key: str) -> None:
    with ThreadPoolExecutor() as pool:
        names = pool.submit(client.create_namespace, key, every="day", zone="UTC").result()
    client.set_namespace(key, maximum=9)
    names = names.at(time.time())
    assert names.increment_once("a", 2, id="x") == (2, True)
    assert (names.top(1), names.rank("a"), list(names.items())) == ([("a", 2)], 1, [("a", 2)])
    with pytest.raises(OverflowError):
        names.top(2**32 + 1)
    with pytest.raises(dkc.Refused):
        client.increment("")


def test_close_ends_the_calls_of_other_threads(client: dkc.Client, key: str) -> None:
    client.increment(key)
    with ThreadPoolExecutor() as pool, PLAIN.paused():
        futures = [pool.submit(client.increment, key) for _ in range(3)]
        wait_until(lambda: in_flight(client) == 3)
        client.close()
        assert [type(future.exception(PATIENCE)) for future in futures] == [dkc.Unknown] * 3
    with pytest.raises(dkc.Error, match="closed"):
        client.get(key)
