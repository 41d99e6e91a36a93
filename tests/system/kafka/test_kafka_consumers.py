"""Consumers of ours: what a slow reader sees."""

import asyncio

from connectors.embedded.broker import KafkaBroker
from connectors.kafka.consumers import FETCH_WAIT_MS
from connectors.log import NewRecord
from tests.harness.clusters import OnKafka, new_topic


async def test_a_slow_reader_sees_new_records_of_a_busy_partition_at_once(
    kafka_broker: KafkaBroker,
) -> None:
    """The library would have asked for the idle partitions alone meanwhile, and waited for them."""
    cluster, loop = OnKafka(kafka_broker.bootstrap), asyncio.get_running_loop()
    topic = await new_topic(cluster.log, partition_count=2)
    tail = cluster.log.tail(topic, {0: 0, 1: 0})
    waits_s = []
    try:
        for _ in range(3):
            await cluster.log.append(topic, 0, [NewRecord(None, b"first")])
            await anext(tail)
            await cluster.log.append(topic, 0, [NewRecord(None, b"second")])
            await asyncio.sleep(0.2)  # what the reader does with the first one
            await anext(tail)
            await cluster.log.append(topic, 0, [NewRecord(None, b"third")])
            began_s = loop.time()
            await anext(tail)
            waits_s.append(loop.time() - began_s)
    finally:
        await tail.aclose()
        await cluster.close()

    assert sorted(waits_s)[1] < FETCH_WAIT_MS / 2_000  # a busy machine may spoil one
