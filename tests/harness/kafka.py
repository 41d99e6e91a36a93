"""One broker for all tests that only need topics of their own."""

import os

import pytest

from connectors.embedded.host import free_port
from tests.harness.regions import new_broker, running
from tests.harness.waiting import until

__all__ = ["free_port", "kafka_broker", "unique_topic", "until_decided"]


@pytest.fixture(scope="session")
def kafka_broker(tmp_path_factory):
    """Run one broker for the whole session; tests use topics of their own and do not stop it."""
    settings = {"log.cleaner.backoff.ms": "500"}  # some tests wait for compaction
    with running(new_broker(tmp_path_factory.mktemp("kafka"), settings)) as broker:
        yield broker


def unique_topic(stem: str) -> str:
    """Name a topic that no other test uses."""
    return f"{stem}-{os.urandom(4).hex()}"


async def until_decided(log, topic):
    """Wait for the markers in a topic's first partition; they follow the coordinator's answer."""

    async def is_decided():
        offsets = (await log.partition_offsets([(topic, 0)]))[topic, 0]
        return offsets.last_stable_offset == offsets.high_watermark

    await until(is_decided, 60, "the transaction's marker")
