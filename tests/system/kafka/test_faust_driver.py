"""Faust's agents on a busy event loop."""

import asyncio

import faust
from aiokafka.coordinator.assignors.range import RangePartitionAssignor

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from streams.faust_driver import QUEUED_MAX, PromptTransport
from streams.state.io.agents import _fold_all
from tests.harness.waiting import pause_s

COUNT = 3_000
SLOW_COUNT = 200  # the first records take a turn each


async def test_a_backlog_takes_few_turns_of_the_loop_and_stays_in_kafka(kafka_broker, tmp_path):
    bootstrap, offsets, errors = kafka_broker.bootstrap, [], []
    turns = queued = 0
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        await log.create_topics([TopicSpec("backlog", 1, 1, {})])
        await log.append("backlog", 0, [NewRecord(None, b"x")] * COUNT)
    app = faust.App(
        "backlog",
        broker=f"kafka://{bootstrap}",
        datadir=str(tmp_path),
        web_enabled=False,
        topic_disable_leader=True,
        stream_wait_empty=False,
    )
    app.transport = PromptTransport(app.conf.broker_consumer, app)
    app.transport.assignor = RangePartitionAssignor

    async def fold(_partition, record):
        nonlocal queued
        if record.offset < SLOW_COUNT:
            turn = asyncio.get_running_loop().create_future()
            asyncio.get_running_loop().call_soon(turn.set_result, None)
            await turn
        queued = max(queued, *(topic.queue.qsize() for topic in app.topics))
        offsets.append(record.offset)

    @app.agent(app.topic("backlog", value_type=bytes, value_serializer="raw"))
    async def agent(stream):
        await _fold_all(stream, fold, errors.append)

    await app.start()
    try:
        while not offsets:
            await pause_s(0.001)
        while len(offsets) < COUNT:
            folded = len(offsets)
            await asyncio.sleep(0)
            turns += len(offsets) > folded  # how many pass idle depends on the machine
    finally:
        await app.stop()

    assert (offsets, errors) == ([*range(COUNT)], [])
    assert turns < COUNT / 3
    assert queued <= 2 * QUEUED_MAX
