"""The fixtures of all tests."""

import uuid
from collections.abc import Iterator

import pytest
from cluster import PLAIN, TLS, Cluster

import dkc


@pytest.fixture(params=[PLAIN, TLS], ids=["plain", "tls"])
def cluster(request: pytest.FixtureRequest) -> Cluster:
    chosen: Cluster = request.param
    return chosen


@pytest.fixture
def client() -> Iterator[dkc.Client]:
    with PLAIN.client() as client:
        yield client


@pytest.fixture
def key() -> str:
    """A key, or a name for a namespace, that no other test uses."""
    return f"python-{uuid.uuid4().hex}"
