"""The clusters that every contract of the log runs on."""

from collections.abc import AsyncIterator

import pytest

from connectors.log import Log
from tests.harness.clusters import Cluster, InMemory, OnKafka


@pytest.fixture(scope="module", params=["memory", "kafka"])
def bootstrap(request: pytest.FixtureRequest) -> str | None:
    """Where Kafka is, or None for the cluster in memory."""
    if request.param == "memory":
        return None
    return str(request.getfixturevalue("kafka_broker").bootstrap)


@pytest.fixture
async def cluster(bootstrap: str | None) -> AsyncIterator[Cluster]:
    made: Cluster = InMemory() if bootstrap is None else OnKafka(bootstrap)
    yield made
    await made.close()


@pytest.fixture
def log(cluster: Cluster) -> Log:
    return cluster.log
