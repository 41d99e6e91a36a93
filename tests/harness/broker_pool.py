"""Brokers that one test file after another uses as empty clusters.

A test that stops or damages its broker, or sets quotas or broker settings, takes `new_broker`.
"""

import functools

import pytest
from confluent_kafka import IsolationLevel, KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec

from tests.harness.polling import eventually
from tests.harness.regions import new_broker
from tests.harness.servers import call
from tests.harness.stock import TIMEOUT_S, StockKafka

_KAFKAS_TOPICS = {"__consumer_offsets", "__transaction_state"}


class LentBroker:
    """A broker whose `stop` returns it to the pool. It cannot be started again."""

    def __init__(self, broker, give_back):
        self.bootstrap = broker.bootstrap
        self._broker = broker
        self._give_back = give_back

    async def start(self):
        assert self._broker, "a test that restarts its broker needs `new_broker`"
        await self._broker.start()

    async def stop(self):
        if self._broker:
            self._give_back(self._broker)
            self._broker = None


class BrokerPool:
    """Keeps returned brokers running until `close`."""

    def __init__(self, new_folder):
        self._new_folder = new_folder
        self._idle = []

    def lend(self, _region=None):
        """Return a `LentBroker` without topics and groups; fits `make_broker` of `Regions`."""
        return LentBroker(self._empty_broker(), self._idle.append)

    def close(self):
        while self._idle:
            call(self._idle.pop().stop())

    def _empty_broker(self):
        while self._idle:
            broker = self._idle.pop()
            if broker.is_running and _try_to_empty(StockKafka(broker.bootstrap)):
                return broker
            call(broker.stop())
        return new_broker(self._new_folder())


def _try_to_empty(kafka):
    """Return False if a killed client has left a transaction or a group member behind."""
    try:
        if _has_open_transaction(kafka.admin):  # its marker would land in the next test's topic
            return False
        if groups := kafka.admin.list_consumer_groups().result(TIMEOUT_S).valid:
            _results(kafka.admin.delete_consumer_groups([group.group_id for group in groups]))
        if topics := kafka.topics() - _KAFKAS_TOPICS:
            _results(kafka.admin.delete_topics([*topics]))
    except KafkaException:
        return False
    eventually(lambda: kafka.topics() <= _KAFKAS_TOPICS, "the deletion of all topics")
    return True


def _has_open_transaction(admin):
    request = {
        TopicPartition(name, partition): OffsetSpec.latest()
        for name, topic in admin.list_topics(timeout=TIMEOUT_S).topics.items()
        for partition in topic.partitions
    }
    if not request:
        return False

    def ends(level):
        return [end.offset for end in _results(admin.list_offsets(request, isolation_level=level))]

    return ends(IsolationLevel.READ_COMMITTED) != ends(IsolationLevel.READ_UNCOMMITTED)


def _results(futures):
    return [future.result(TIMEOUT_S) for future in futures.values()]


@pytest.fixture(scope="session")
def broker_pool(tmp_path_factory):
    pool = BrokerPool(functools.partial(tmp_path_factory.mktemp, "pooled-kafka"))
    yield pool
    pool.close()
