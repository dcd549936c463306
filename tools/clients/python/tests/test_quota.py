"""A namespace that has reached its memory quota refuses only new keys."""

import asyncio
import os
import subprocess
import uuid
from collections.abc import Iterator

import pytest
from cluster import PATIENCE, TLS, wait_until

import dkc

LIMIT = 32
CALLS = 100


def set_quota(namespace: str, size: str) -> None:
    command = [os.environ["DKC_TEST_CLI"], f"--endpoints={TLS.endpoints}", f"--credentials={TLS.credentials}"]
    subprocess.run([*command, "cluster", "set", f"--memory-quota={namespace}={size}"], check=True, capture_output=True)


def refuses_new_bucket(namespace: dkc.Namespace) -> bool:
    try:
        namespace.throttle(uuid.uuid4().hex, rate=1, per=3600, burst=1)
    except dkc.Refused:
        return True
    return False


@pytest.fixture
def full(key: str) -> Iterator[str]:
    """The name of a namespace that has the key "known", and refuses new keys."""
    with TLS.client() as client:
        namespace = client.create_namespace(key)
        namespace.increment("known", 0)
        set_quota(key, "1B")
        wait_until(lambda: all(refuses_new_bucket(namespace) for _ in range(100)))
    yield key
    set_quota(key, "none")


def test_new_keys_at_a_quota_hold_back_no_known_keys(full: str) -> None:
    async def main() -> None:
        async with TLS.aio_client(requests_max=LIMIT) as client:
            namespace = client.namespace(full)
            new, known = [], []
            for _ in range(CALLS):
                new.append(asyncio.create_task(namespace.increment("new", timeout=10 * PATIENCE)))
                known.append(asyncio.create_task(namespace.increment("known", timeout=10 * PATIENCE)))
            assert sorted(await asyncio.wait_for(asyncio.gather(*known), PATIENCE)) == list(range(1, CALLS + 1))

            # The calls that still wait succeed once there is room. The others were definitely refused.
            set_quota(full, "none")
            results = await asyncio.gather(*new, return_exceptions=True)
            refused = [result for result in results if isinstance(result, dkc.Refused)]
            assert {error.code for error in refused} == {dkc.Code.MEMORY_FULL}
            assert CALLS - LIMIT <= len(refused) < CALLS
            assert await namespace.get("new") == CALLS - len(refused)

    asyncio.run(main())
