"""A Redis server, and streams in it for the recipe `consume.py`."""

import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import redis
from cluster import wait_until

RECIPES = Path(__file__).resolve().parents[1] / "recipes"
# Debian's redis-tools has the server under the second name. Its package redis-server would start a service.
PROGRAM = shutil.which("redis-server") or "redis-check-rdb"
GROUP = "counters"
PARTITIONS = [f"views-{number}" for number in range(4)]


class Broker:
    """Streams with one consumer group. All partitions have the same offsets."""

    def __init__(self, url: str, pages: Sequence[str]) -> None:
        self.arguments = [url, *PARTITIONS]
        self.redis: Any = redis.Redis.from_url(url, protocol=2)
        now_ms = int(time.time() * 1000)
        for number, partition in enumerate(PARTITIONS):
            pipeline = self.redis.pipeline(transaction=False)
            for offset, page in enumerate(pages[number :: len(PARTITIONS)], 1):
                pipeline.xadd(partition, {"page": page}, id=f"{now_ms}-{offset}")
            pipeline.xgroup_create(partition, GROUP, id=0)
            pipeline.execute()

    def acknowledged(self) -> int:
        """How many entries the group has acknowledged."""
        groups = (self.redis.xinfo_groups(partition)[0] for partition in PARTITIONS)
        return sum(int(group["last-delivered-id"].split(b"-")[1]) - group["pending"] for group in groups)


def listens(path: Path) -> bool:
    """Whether the server accepts connections. Its socket file exists before that."""
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


@contextmanager
def started(pages: Sequence[str]) -> Iterator[Broker]:
    """Runs a broker that has an entry for each page view."""
    with redis_server() as url:
        yield Broker(url, pages)


@contextmanager
def redis_server(*options: str, directory: Path | None = None) -> Iterator[str]:
    """Runs Redis, and yields its URL. Given the same directory again, it has the same URL and loads its snapshot."""
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(directory or scratch, "socket")
        command = ["redis-server", "--port", "0", "--unixsocket", str(path), "--save", "", *options]
        with subprocess.Popen(command, executable=PROGRAM, cwd=path.parent, stdout=subprocess.DEVNULL) as server:
            try:
                wait_until(lambda: listens(path))
                yield f"unix://{path}"
            finally:
                server.kill()
