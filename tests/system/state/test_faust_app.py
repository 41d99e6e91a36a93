"""Users' Faust apps on real Kafka. examples/test_faust_shop.py kills a whole worker."""

import asyncio
import contextlib
import json
import random

import pytest
from aiokafka import AIOKafkaProducer, TopicPartition

from connectors.kafka import offset_writer
from connectors.kafka.log import KafkaLog
from connectors.kafka.offset_writer import Derived, OffsetWriter, RecordMissedError
from connectors.log import Append, NewRecord, TopicSpec
from dwcp.faust import App, Change
from schemas.errors import LogError
from tests.harness.kafka import unique_topic
from tests.harness.log_vectors import batch
from tests.harness.stock import StockKafka
from tests.harness.waiting import until


@pytest.fixture
async def kafka(kafka_broker, tmp_path, monkeypatch):
    async with contextlib.AsyncExitStack() as stack:
        kafka = Kafka(kafka_broker.bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        small = {"max.message.bytes": "2000"}
        specs = [TopicSpec(kafka.source, 1), TopicSpec(kafka.target, 1, 1, small)]
        await kafka.log.create_topics(specs)
        monkeypatch.setattr("dwcp.faust.app.STATE_TOPIC", kafka.target)
        yield kafka


class Kafka:
    def __init__(self, bootstrap, folder, stack):
        self._bootstrap, self._folder, self._stack = bootstrap, folder, stack
        self.client = {"bootstrap_servers": bootstrap}
        self.log = KafkaLog(self.client)
        self.group, self.source, self.target = map(unique_topic, ("app", "source", "target"))

    def writer(self):
        writer = OffsetWriter(self.client, self.group, self.source, 0)
        self._stack.push_async_callback(writer.close)
        return writer

    def derived(self, *offsets, padding=b""):
        return [
            Derived(offset, [Append(self.target, 0, [NewRecord(None, b"%d" % offset + padding)])])
            for offset in offsets
        ]

    async def transaction(self, name):
        producer = AIOKafkaProducer(**self.client, transactional_id=name)
        await producer.start()
        self._stack.push_async_callback(producer.stop)
        await producer.begin_transaction()
        return producer

    async def expect(self, values):
        async def written():
            values = await asyncio.to_thread(StockKafka(self._bootstrap).values, self.target)
            return [*map(json.loads, values)]

        async def has_all():
            return len(await written()) >= len(values)

        await until(has_all, 60, "the commit")
        assert await written() == values

    async def feed(self, *values):
        await self.log.append(self.source, 0, [NewRecord(None, value) for value in values])

    def app(self):
        app = App(
            self.group,
            broker=f"kafka://{self._bootstrap}",
            datadir=self._folder,
            web_enabled=False,
            topic_disable_leader=True,
            stream_recovery_delay=0,
        )
        self._stack.push_async_callback(app.stop)
        return app


async def test_writers_that_take_turns_write_for_each_record_once(kafka, monkeypatch):
    monkeypatch.setattr(offset_writer, "RETRY_S", 0.1)
    paused, successor = kafka.writer(), kafka.writer()

    await paused.write(kafka.derived(0, 1))
    await successor.write(kafka.derived(0, 1, 2))
    await paused.write(kafka.derived(2, 3))
    await successor.write(kafka.derived(3, 4, 3, 4, 5))

    await kafka.expect([0, 1, 2, 3, 4, 5])


async def test_what_a_killed_writer_had_not_committed_is_written_again(kafka):
    killed = await kafka.transaction(f"{kafka.group}:{kafka.source}:0")
    await killed.send_and_wait(kafka.target, b"0")
    await killed.send_offsets_to_transaction({TopicPartition(kafka.source, 0): 1}, kafka.group)

    await kafka.writer().write(kafka.derived(0, 1))

    await kafka.expect([0, 1])


async def test_the_offset_passes_a_marker_but_no_record_that_was_left_out(kafka):
    source = await kafka.transaction(kafka.group)
    await source.send_and_wait(kafka.source, b"0")
    await source.abort_transaction()

    async def has_marker():
        return await kafka.log.end_offsets(kafka.source) == {0: 2}

    await until(has_marker, 60, "the marker")
    await kafka.feed(b"2", b"3", b"4")
    writer = kafka.writer()
    await writer.write(kafka.derived(0, 2))

    with pytest.raises(RecordMissedError, match="offset 3"):
        await writer.write(kafka.derived(4))

    await kafka.expect([0, 2])


async def test_a_refused_record_commits_nothing(kafka, monkeypatch):
    writer = kafka.writer()
    await writer.write(kafka.derived(0))
    with monkeypatch.context() as patch:
        patch.setattr(offset_writer, "ATTEMPTS_MAX", 1)
        with pytest.raises(LogError):
            await writer.write(kafka.derived(1, padding=random.Random(1).randbytes(5_000)))

    await writer.write(kafka.derived(1, 2))

    await kafka.expect([0, 1, 2])


async def test_a_bad_event_ends_the_worker_after_those_before_it(kafka):
    await kafka.feed(b"1", b"2", b"no JSON", b"4")
    app = kafka.app()

    @app.exactly_once(app.topic(kafka.source))
    async def count(amount):
        return [Change("a", add={"/n": amount})]

    await app.start()
    await until(lambda: app.crashed, 60, "the end")

    assert "offset 2" in app.crash_reason.exceptions[0].__notes__[0]
    await kafka.expect([{"entity": "a", "type": "", "add": {"/n": n}} for n in (1, 2)])
    async with kafka.log.consumer_groups() as groups:

        async def stands_at_the_event():
            return await groups.offsets(kafka.group) == {(kafka.source, 0): 2}

        await until(stands_at_the_event, 60, "the group's offset")


async def test_exactly_once_refuses_a_topic_whose_offsets_faust_commits(kafka):
    await kafka.feed(b"1")
    app = kafka.app()
    app.exactly_once(app.topic(kafka.source))(lambda _: [Change("a", delete=True)])

    @app.agent(app.topic(kafka.source))
    async def other(stream):
        async for _ in stream:
            pass

    await app.start()
    await until(lambda: app.crashed, 60, "the end")

    assert "another agent" in str(app.crash_reason.exceptions[0])


async def test_a_log_is_judged_from_its_start_and_without_aborted_records(kafka):
    await kafka.feed(batch(1, "133"), batch(4, "2"))
    aborted = await kafka.transaction(kafka.group)
    await aborted.send_and_wait(kafka.source, batch(1, "9"))
    await aborted.abort_transaction()
    await kafka.feed(batch(2, "4"))
    async with kafka.log.consumer_groups() as groups:
        await groups.commit(kafka.group, {(kafka.source, 0): 1})
    app, seen = kafka.app(), []

    @app.agent(app.topic(kafka.source, value_serializer="raw"))
    async def follow(stream):
        async for accepted in app.accepted(stream):
            seen.append(accepted)  # noqa: PERF401 - the stream never ends

    await app.start()
    await until(lambda: bool(seen), 60, "an entry")

    assert seen == [([(4, 2, b"")], range(2, 4))]
