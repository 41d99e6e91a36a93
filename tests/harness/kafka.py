"""One broker for all tests that only need topics of their own."""

import os

import pytest

from connectors.embedded.host import free_port
from tests.harness.regions import new_broker, running

__all__ = ["free_port", "kafka_broker", "unique_topic"]


@pytest.fixture(scope="session")
def kafka_broker(tmp_path_factory):
    """Run one broker for the whole session; tests use topics of their own and do not stop it."""
    settings = {"log.cleaner.backoff.ms": "500"}  # some tests wait for compaction
    with running(new_broker(tmp_path_factory.mktemp("kafka"), settings)) as broker:
        yield broker


def unique_topic(stem: str) -> str:
    """Name a topic that no other test uses."""
    return f"{stem}-{os.urandom(4).hex()}"
