"""The judges read a topic while its leaders move, as they do after a broker has returned."""

import asyncio
import contextlib
import itertools

import pytest
from aiokafka.protocol.admin import AlterPartitionReassignmentsRequest
from confluent_kafka import ElectionType, TopicPartition

from connectors.kafka.cluster import Cluster
from tests.kills.topics import read_all
from tests.mirror_faults.stock import TIMEOUT_S, StockKafka
from tests.support.three_brokers import ThreeBrokers
from tests.support.waiting import pause_s

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(400)]

TOPIC = "moving"
PARTITIONS = range(5)
VALUES = [b"%d" % number for number in range(100)]


async def move_leaders(bootstrap, readers):
    """Elect the next broker for all partitions, again and again, until the readers are done."""
    cluster = Cluster({"bootstrap_servers": bootstrap, "request_timeout_ms": 60_000})
    admin = StockKafka(bootstrap).admin
    partitions = [TopicPartition(TOPIC, partition) for partition in PARTITIONS]
    orders = itertools.cycle([[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.close)
        while not readers.done():
            replicas = next(orders)
            rows = [(TOPIC, [(partition, replicas, {}) for partition in PARTITIONS], {})]
            await cluster.administer(AlterPartitionReassignmentsRequest(60_000, rows, {}))
            election = admin.elect_leaders(ElectionType.PREFERRED, partitions)
            await asyncio.to_thread(election.result, TIMEOUT_S)
            await pause_s(1.0)


async def test_a_topic_is_read_whole_while_its_leaders_move(tmp_path):
    brokers = ThreeBrokers(tmp_path)

    def fill():
        kafka = StockKafka(brokers.bootstrap)
        kafka.create(TOPIC, len(PARTITIONS), replication_factor=3)
        for partition in PARTITIONS:
            kafka.write(TOPIC, VALUES, partition, {"enable.idempotence": True})

    def read_often():
        return [[record.value() for record in read_all(brokers.bootstrap, TOPIC)] for _ in range(8)]

    try:
        await brokers.start()
        await asyncio.to_thread(fill)
        readers = asyncio.gather(*(asyncio.to_thread(read_often) for _ in range(3)))
        await move_leaders(brokers.bootstrap, readers)
        assert await readers == [[VALUES * len(PARTITIONS)] * 8] * 3
    finally:
        await brokers.stop()
