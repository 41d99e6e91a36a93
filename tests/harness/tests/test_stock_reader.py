"""The judges read a topic while its leaders move, as they do after a broker has returned."""

import asyncio
import contextlib
import itertools

import pytest
from aiokafka.protocol.admin import AlterPartitionReassignmentsRequest
from confluent_kafka import ElectionType, Producer, TopicPartition

from connectors.kafka.cluster import Cluster
from tests.harness.regions import running
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.timeout(400)

TOPIC = "moving"
PARTITIONS = range(5)
ELECTIONS = 8
READER_DELAYS_S = (0.0, 0.05, 0.1, 0.2)


async def read_after(delay_s, bootstrap):
    await pause_s(delay_s)
    partitions = await asyncio.to_thread(StockKafka(bootstrap).records, TOPIC)
    return {(p, record.value) for p, records in partitions.items() for record in records}


@pytest.mark.long("every test that reads with `StockKafka`, though without elections")
async def test_acknowledged_records_are_read_right_after_an_election(tmp_path):
    brokers = ThreeBrokers(tmp_path)
    cluster = Cluster({"bootstrap_servers": brokers.bootstrap, "request_timeout_ms": 60_000})
    partitions = [TopicPartition(TOPIC, partition) for partition in PARTITIONS]
    orders = itertools.cycle([[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    written = set()
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(running(brokers))
        stack.push_async_callback(cluster.close)
        kafka = StockKafka(brokers.bootstrap)
        await asyncio.to_thread(kafka.create, TOPIC, len(PARTITIONS), replication_factor=3)
        producer = Producer(kafka.config)

        for number, replicas in zip(range(ELECTIONS), orders, strict=False):
            rows = [(TOPIC, [(partition, replicas) for partition in PARTITIONS])]
            await cluster.administer(AlterPartitionReassignmentsRequest(60_000, rows))
            for partition in PARTITIONS:
                producer.produce(TOPIC, b"%d" % number, partition=partition)
                written.add((partition, b"%d" % number))
            assert await asyncio.to_thread(producer.flush, TIMEOUT_S) == 0
            election = kafka.admin.elect_leaders(ElectionType.PREFERRED, partitions)
            reads = (read_after(delay_s, brokers.bootstrap) for delay_s in READER_DELAYS_S)

            assert await asyncio.gather(*reads) == [written] * len(READER_DELAYS_S)
            await asyncio.to_thread(election.result, TIMEOUT_S)
