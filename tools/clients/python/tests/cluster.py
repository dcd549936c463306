"""The clusters that `cargo xtask clients` starts, and the faults that it can inject."""

import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import dkc
import dkc.aio

# Seconds. Nothing should take this long, even on a loaded machine.
PATIENCE = 120


@dataclass(frozen=True)
class Cluster:
    """Three nodes."""

    name: str
    endpoints: str
    credentials: str | None = None

    def client(self, requests_max: int | None = None) -> dkc.Client:
        """A new blocking client."""
        return dkc.Client(self.endpoints, credentials=self.credentials, timeout=PATIENCE, requests_max=requests_max)

    def aio_client(self, requests_max: int | None = None) -> dkc.aio.Client:
        """A new asyncio client."""
        return dkc.aio.Client(self.endpoints, credentials=self.credentials, timeout=PATIENCE, requests_max=requests_max)

    def create_user(self, name: str, *arguments: str) -> str:
        """Runs `dkc user create`, and returns the token."""
        command = [os.environ["DKC_TEST_CLI"], f"--endpoints={self.endpoints}", f"--credentials={self.credentials}"]
        command += ["user", "create", name, *arguments, "-o", "csv"]
        return subprocess.check_output(command, text=True).strip().partition(",")[2]

    def control(self, command: str) -> None:
        """Injects or ends a fault."""
        host, port = os.environ["DKC_TEST_CONTROL"].split(":")
        with socket.create_connection((host, int(port)), PATIENCE) as connection, connection.makefile() as replies:
            connection.sendall(f"{command} {self.name}\n".encode())
            assert replies.readline().strip() == "ok"

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stops all nodes: they accept requests, and do not reply."""
        self.control("pause")
        try:
            yield
        finally:
            self.control("resume")


PLAIN = Cluster("plain", os.environ["DKC_ENDPOINTS"])
TLS = Cluster("tls", os.environ["DKC_TEST_TLS_ENDPOINTS"], os.environ["DKC_TEST_TLS_CREDENTIALS"])


def wait_until(condition: Callable[[], object]) -> None:
    """Polls a condition."""
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def in_flight(client: dkc.Client) -> int:
    """How many requests the library has accepted from threads that still wait."""
    return sum(call.is_submitted for call in list(client._driver._multiplexer._calls.values()))
