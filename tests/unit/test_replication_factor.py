"""A first start takes its replication factor from the cluster, not from the brokers that are up."""

import asyncio
from types import SimpleNamespace

import pytest
from aiokafka import errors

from connectors.kafka.admin import replication_factor
from connectors.kafka.admin.replication_factor import await_brokers, usual_replication_factor
from schemas.errors import ConfigError

STATE, TRANSACTIONS = "dwcp.state", "__transaction_state"


class Cluster:
    """Has topics with these factors. Without `setting`, ACLs hide the brokers' settings."""

    def __init__(self, broker_count, factors, setting=None):
        self.brokers = dict.fromkeys(range(broker_count), ("127.0.0.1", 1))
        self._factors = factors
        self._setting = setting

    async def refresh(self, names):
        topics = {}
        for name in names:
            code = 0 if name in self._factors else errors.UnknownTopicOrPartitionError.errno
            factor = self._factors.get(name)
            topics[name] = SimpleNamespace(error_code=code, replication_factor=factor)
        return topics

    async def ask(self, _address, _request):
        entries = [("transaction.state.log.replication.factor", self._setting)]
        return SimpleNamespace(resources=[(0, "", 4, "0", entries if self._setting else [])])


@pytest.mark.parametrize(
    ("cluster", "factor"),
    [
        (Cluster(2, {TRANSACTIONS: 3}, "1"), 3),
        (Cluster(2, {}, "3"), 3),
        (Cluster(1, {TRANSACTIONS: 5}), 3),
        (Cluster(1, {TRANSACTIONS: 1}, "3"), 1),
        (Cluster(2, {}, "1"), 2),
        (Cluster(5, {TRANSACTIONS: 1}), 3),
        (Cluster(1, {}), 1),
        (Cluster(2, {STATE: 1, TRANSACTIONS: 3}), 1),
    ],
)
async def test_the_factor_is_the_higher_of_brokers_and_transaction_log(cluster, factor):
    assert await usual_replication_factor(cluster, STATE) == factor


async def test_a_first_start_does_not_wait_for_ever(monkeypatch):
    monkeypatch.setattr(replication_factor, "BROKERS_WAIT_S", 0)
    async with asyncio.timeout(1):
        await await_brokers(Cluster(3, {TRANSACTIONS: 3}), STATE)
        with pytest.raises(ConfigError, match=r"only 2 of the 3 brokers .* start the others"):
            await await_brokers(Cluster(2, {TRANSACTIONS: 3}), STATE)
