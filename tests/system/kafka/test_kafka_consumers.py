"""Consumers of ours: what a slow reader sees."""

import contextlib

from connectors.kafka.log import KafkaLog
from tests.harness.clusters import new_topic, values
from tests.harness.waiting import pause_s

HOUR_MS = 3_600_000


async def test_a_slow_reader_sees_new_records_of_a_busy_partition_at_once(
    kafka_broker, monkeypatch
):
    """A reader that asked for the idle partition alone meanwhile would wait for an hour."""
    monkeypatch.setattr("connectors.kafka.log.FETCH_WAIT_MS", HOUR_MS)
    client = {"bootstrap_servers": kafka_broker.bootstrap, "request_timeout_ms": 2 * HOUR_MS}
    async with KafkaLog(client) as log:
        topic = await new_topic(log, partition_count=2)
        async with contextlib.aclosing(log.tail(topic, {0: 0, 1: 0})) as tail:
            for value in ("first", "second", "third") * 3:
                await log.append(topic, 0, values(value))
                if value == "second":
                    await pause_s(0.2)  # what the reader does with the first one
                (part,) = await anext(tail)
                assert [record.value for record in part.records] == [value.encode()]
