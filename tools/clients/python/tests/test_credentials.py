"""A client that follows its credentials file."""

import fcntl
import shutil
import signal
from pathlib import Path

from cluster import PATIENCE, TLS

import dkc


def test_a_lease_on_the_file_does_not_hold_up_a_call(key: str, tmp_path: Path) -> None:
    path = tmp_path / "leased.pem"
    shutil.copy(TLS.credentials or "", path)
    with dkc.Client(TLS.endpoints, credentials=str(path), timeout=PATIENCE) as client, path.open() as file:
        # The holder of a lease gets this signal when the file is opened. By default, it is ignored.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        assert client.increment(key) == 1
        assert fcntl.fcntl(file, fcntl.F_GETLEASE) == fcntl.F_RDLCK, "the client has tried to read the file"
        # This fails if the client has waited until the kernel broke the lease.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
