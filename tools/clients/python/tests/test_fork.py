"""Children of a process whose client is in use."""

import asyncio
import multiprocessing
import os
import pickle
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from http.client import HTTPConnection
from pathlib import Path

import pytest
from cluster import PATIENCE, PLAIN, Cluster, in_flight, wait_until

import dkc


def fork(children: int, work: Callable[[], object]) -> Callable[[], None]:
    """Starts children. Returns a function that waits for them, and checks that they succeeded."""
    processes = [multiprocessing.get_context("fork").Process(target=work, daemon=True) for _ in range(children)]
    for process in processes:
        process.start()

    def join() -> None:
        for process in processes:
            process.join(PATIENCE)
        assert [process.exitcode for process in processes] == [0] * children

    return join


@pytest.mark.parametrize("counts", [True, False])
def test_a_daemon_keeps_its_new_files(client: dkc.Client, key: str, counts: bool) -> None:
    def daemon() -> None:
        numbers = [int(path.name) for path in Path("/proc/self/fd").iterdir() if int(path.name) > 2]
        null = os.open(os.devnull, os.O_RDONLY)
        for number in numbers:
            os.dup2(null, number)
        if counts:
            assert client.increment(key) == 2
        client.close()
        assert all(os.path.sameopenfile(null, number) for number in numbers)

    client.increment(key)
    fork(1, daemon)()


def test_8_children_count_8000_and_the_parent_goes_on(cluster: Cluster, key: str) -> None:
    def count() -> None:
        with client, ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda _: client.increment(key), range(1000)))

    with cluster.client() as client:
        client.increment(key + "parent")
        join = fork(8, count)
        assert client.increment(key + "parent") == 2
        join()
        assert client.increment(key) == 8001


@pytest.mark.parametrize("method", ["forkserver", "spawn"])
def test_children_that_are_not_forked_get_a_pickled_client(client: dkc.Client, key: str, method: str) -> None:
    today = client.create_namespace(key, every=timedelta(days=1), keep=3)
    yesterday = today.at(time.time() - 86_400)
    client.increment(key)
    with multiprocessing.get_context(method).Pool(2) as pool:
        assert sorted(pool.map(client.increment, [key] * 4)) == [2, 3, 4, 5]
        assert pool.apply(yesterday.increment, (key, 7)) == 7
    assert (client.increment(key), yesterday.get(key), today.get(key)) == (6, 7, None)


def test_a_pickled_asyncio_client_has_its_own_session(cluster: Cluster, key: str) -> None:
    async def main() -> None:
        async with cluster.aio_client() as client:
            await client.increment(key)
            async with pickle.loads(pickle.dumps(client)) as copy:
                assert await copy.increment(key) == 2
            assert await client.increment(key) == 3

    asyncio.run(main())


def test_a_fork_while_another_thread_waits(client: dkc.Client, key: str) -> None:
    client.increment(key)
    with ThreadPoolExecutor() as pool:
        with PLAIN.paused():
            waiting = pool.submit(client.increment, key)
            wait_until(lambda: in_flight(client))
            join = fork(2, lambda: client.increment(key))
        join()
        waiting.result()
    assert client.get(key) == 4


def test_a_fork_while_another_thread_holds_the_lock(cluster: Cluster, key: str) -> None:
    inside, forked = threading.Event(), threading.Event()

    def hold(_: None) -> None:
        inside.set()
        forked.wait(PATIENCE)

    with cluster.client() as client, ThreadPoolExecutor() as pool:
        client.increment(key)
        pool.submit(client._driver._multiplexer._locked, hold, None)
        assert inside.wait(PATIENCE)
        join = fork(2, lambda: client.increment(key))
        forked.set()
        join()
        assert client.increment(key) == 4


def test_children_use_the_parents_asyncio_client(key: str) -> None:
    client = PLAIN.aio_client()

    def count() -> None:
        asyncio.run(client.increment(key))

    async def main() -> None:
        async with client:
            await client.increment(key)
            fork(2, count)()
            assert await client.increment(key) == 7

    count()
    fork(2, count)()
    asyncio.run(main())


@pytest.mark.parametrize("worker", ["gthread", "gevent"])
def test_gunicorn_with_preload(client: dkc.Client, key: str, worker: str) -> None:
    def request(_: int) -> int:
        connection = HTTPConnection("127.0.0.1", listener.getsockname()[1], timeout=PATIENCE)
        connection.request("GET", f"/{key}", headers={"Connection": "close"})
        with connection.getresponse() as response:
            return int(response.read())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--preload", "--workers=4", "--threads=4", "--no-control-socket", f"--bind=fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, f"--worker-class={worker}", "web_app"]
        with subprocess.Popen(command, cwd=Path(__file__).parent, pass_fds=[listener.fileno()]) as server:
            try:
                with ThreadPoolExecutor(16) as pool:
                    assert sorted(pool.map(request, range(800))) == list(range(1, 801))
            finally:
                server.terminate()
    assert client.get(f"/{key}") == 800
