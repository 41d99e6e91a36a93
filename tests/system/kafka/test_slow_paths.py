"""What the client does about slow, lossy and forgetful paths, on real sockets."""

import os

import pytest

from connectors.batches.record_batch import build_batch, read_records
from connectors.kafka.cluster import Cluster
from connectors.kafka.log import KafkaLog
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import Append, NewRecord, TopicSpec
from tests.harness.faults.broker import FrontedBroker
from tests.harness.regions import running
from tests.harness.waiting import until

TIMEOUT_MS = 3_000
VALUE = os.urandom(900_000)
RATE = 200_000


async def test_a_record_that_outlasts_the_timeouts_crosses_once_in_each_direction(tmp_path):
    settings = {"transaction.abort.timed.out.transaction.cleanup.interval.ms": "200"}
    with running(FrontedBroker(tmp_path, settings)) as kafka:
        async with KafkaLog({"bootstrap_servers": kafka.direct_bootstrap}) as log:
            await log.create_topics([TopicSpec("large", 1)])
            await (await log.open_writer("w")).close()  # a cold coordinator is slow
        client = {"bootstrap_servers": kafka.bootstrap, "request_timeout_ms": TIMEOUT_MS}
        async with KafkaLog(client, transaction_timeout_ms=TIMEOUT_MS) as log:
            kafka.proxy.reshape(delay_ms=0, rate_bytes_per_s=RATE)
            writer, reader = await log.open_writer("w"), await log.open_batches()
            append = Append("large", 0, (), [build_batch([NewRecord(None, VALUE)])])
            await writer.append_some([append], [], lambda _: [])
            await writer.close()
            reader.follow("large", 0, 0)
            fetched, *_ = await reader.read()
            rate = reader.slow_bytes_per_s()
            await reader.close()

        assert [record.value for record in read_records(fetched.batches[0])] == [VALUE]
        assert rate is not None
        assert all(lane.arrived_bytes < 1.1 * len(VALUE) for lane in kafka.proxy.lanes())


@pytest.mark.long("tests/simulation/test_thin_links.py")
async def test_a_large_response_is_given_up_once_its_path_has_become_slow(tmp_path):
    values = [os.urandom(50_000) for _ in range(200)]

    async def read(most):
        """Return the values of whole reads, until there are so many."""
        fetched = []
        while len(fetched) < most:
            batches = (batch for fetch in await reader.read() for batch in fetch.batches)
            fetched += (record.value for batch in batches for record in read_records(batch))
        return fetched

    with running(FrontedBroker(tmp_path)) as kafka:
        async with KafkaLog({"bootstrap_servers": kafka.direct_bootstrap}) as log:
            await log.create_topics([TopicSpec("early", 1), TopicSpec("late", 1)])
            writer = await log.open_writer("w")
            for topic in ("early", "late"):
                await writer.append(topic, 0, [NewRecord(None, value) for value in values])
            await writer.close()
        async with KafkaLog({"bootstrap_servers": kafka.bootstrap}) as log:
            reader = await log.open_batches()
            reader.follow("early", 0, 0)
            await read(len(values))
            kafka.proxy.reshape(delay_ms=0, rate_bytes_per_s=RATE)
            reader.follow("late", 0, 0)
            first = await read(1)
            kafka.proxy.reshape(delay_ms=0, rate_bytes_per_s=None)
            rest = await read(len(values) - len(first))
            await reader.close()

    assert len(first) < 15  # the response that was given up had over thirty
    assert first + rest == values


@pytest.mark.parametrize("is_replaced", [True, False], ids=["replaced", "idle"])
async def test_a_connection_that_we_end_is_no_break(kafka_broker, is_replaced):
    settings = {"bootstrap_servers": kafka_broker.bootstrap, "request_timeout_ms": 30_000}
    cluster = Cluster(settings | ({} if is_replaced else {"connections_max_idle_ms": 1_000}))
    await cluster.refresh([])
    connections, (address,) = cluster.connections, cluster.brokers.values()
    old = await connections.connect(address, 0)
    if is_replaced:
        connections.replace(address, 0)
        for _ in range(20):
            await connections.send(address, TopicQuestion([]), 0)
    await until(lambda: not old.connected(), 30, "the end of the connection")

    assert (await connections.send(address, TopicQuestion([]), 0)).brokers
    assert connections.break_count == 0
    await cluster.close()
