"""Faust's agents on a busy event loop."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import faust
import pytest
from aiokafka.coordinator.assignors.range import RangePartitionAssignor

from connectors.kafka import clients
from connectors.kafka.consumer.rounds import RESULTS_MAX
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from dwcp.faust import App
from streams.state.agents import _apply_all
from streams.state.partitions.owning import round_applier
from streams.worker.app import AgentMonitor
from streams.worker.faust_driver import DELIVERIES_MAX, PromptTransport
from tests.harness.kafka import unique_topic
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s, until

COUNT = 3_000
DELETED = 5  # so that it has to look for the start
VALUE = bytes(10_000)  # 30 fetches in all


@pytest.mark.parametrize("is_stuck", [False, True], ids=["busy", "stuck"])
async def test_a_backlog_comes_in_batches_and_stays_in_kafka(
    kafka_broker, tmp_path, monkeypatch, is_stuck
):
    if not is_stuck:
        monkeypatch.setattr(round_applier, "IDLE_S", 3_600)
    bootstrap, offsets, batch_sizes, errors = kafka_broker.bootstrap, [], [], []
    topic = tmp_path.name
    log = KafkaLog({"bootstrap_servers": bootstrap, "compression_type": None})
    await log.create_topics([TopicSpec(topic, 1, 1, {})])
    await log.append(topic, 0, [NewRecord(None, VALUE)] * (DELETED + COUNT))
    await log.delete_records(topic, 0, DELETED)
    app = faust.App(
        topic,
        broker=f"kafka://{bootstrap}",
        datadir=str(tmp_path),
        monitor=AgentMonitor(),
        web_enabled=False,
        topic_disable_leader=True,
        stream_wait_empty=False,
    )
    app.transport = PromptTransport(app.conf.broker_consumer, app)
    app.transport.kafka = log
    app.transport.assignor = RangePartitionAssignor
    channel, is_released = (
        app.topic(topic, value_type=bytes, value_serializer="raw"),
        asyncio.Event(),
    )

    async def apply(_topic, _partition, records, *_):
        await is_released.wait()
        offsets.extend(record.offset for record in records)
        batch_sizes.append(len(records))

    def queued():
        return max(each.queue.qsize() for each in app.topics)

    @app.agent(channel)
    async def agent(stream):
        manager = SimpleNamespace(apply=apply, view=Mock(), context=AsyncMock())
        await _apply_all(stream, manager, errors.append)

    await app.start()
    try:
        await until(
            lambda: log.shared_reader._paused or queued() >= DELIVERIES_MAX, 60, "a full queue"
        )
        await pause_s(0.5)
        assert queued() < DELIVERIES_MAX + RESULTS_MAX
        assert app.consumer._reader.offsets[topic, 0] < 0.75 * COUNT
        is_released.set()
        await until(lambda: len(offsets) >= COUNT, 60, "all records")
    finally:
        is_released.set()
        await app.stop()
        await log.close()

    assert (offsets, errors) == ([*range(DELETED, DELETED + COUNT)], [])
    assert len(batch_sizes) < COUNT / 10
    assert app.monitor.events_total == app.monitor.messages_received_total == COUNT
    assert [*app.monitor.events_by_agent.values()] == [COUNT]


@pytest.mark.parametrize("is_table", [False, True])
async def test_a_stop_sends_the_records_that_no_event_would_send_again(
    kafka_broker, tmp_path, monkeypatch, is_table
):
    send_request = clients._Sender._send_produce_req

    async def send_slowly(*args):
        await pause_s(0.15)  # Faust's flush gives up after 0.1 s
        await send_request(*args)

    monkeypatch.setattr(clients._Sender, "_send_produce_req", send_slowly)
    name, kafka = unique_topic("sender"), StockKafka(kafka_broker.bootstrap)
    app = App(name, broker=f"kafka://{kafka_broker.bootstrap}", datadir=tmp_path, web_enabled=False)
    app.finalize()
    app.producer_only = True
    table = app.Table("rows", partitions=1, use_partitioner=True)
    topic = table.changelog_topic if is_table else app.topic(name)
    kafka.create(topic.get_topic_name())
    await app.start()
    await app.producer._producer.partitions_for(topic.get_topic_name())

    for number in range(COUNT):
        if is_table:
            table[str(number)] = "x" * 100
        else:
            topic.send_soon(value="x" * 100)
    await app.stop()

    assert len(kafka.values(topic.get_topic_name())) == COUNT
