"""A tail takes the main reader's fetches while it can, and never depends on them."""

import asyncio
import contextlib
import os

import pytest

from connectors.errors import TopicIdChangedError
from connectors.kafka.consumer import tail as tails
from connectors.kafka.consumer.shared_reader import BEHIND_BYTES_MAX
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from tests.harness.clusters import OnKafka
from tests.harness.kafka import unique_topic
from tests.harness.waiting import until


class Readers:
    """The main reader and a tail of two partitions, of which the second stays empty."""

    def __init__(self, log, topic):
        self.log, self.topic = log, topic
        self.values, self.main_end, self.own_fetches = [], 0, 0
        self.tail = log.tail(topic, {0: 0, 1: 0})
        self.main = asyncio.ensure_future(self._read_main())

    async def append(self, value):
        self.values.append(value)
        await self.log.append(self.topic, 0, [NewRecord(None, value)])

    async def expect_all(self):
        """Assert that the tail gives what was appended since the last call, and nothing else."""
        values = []
        async with asyncio.timeout(30):
            while len(values) < len(self.values):
                values += (r.value for part in await anext(self.tail) for r in part.records)
        assert values == self.values
        self.values = []

    async def join(self):
        """Return once the tail has got a record without a fetch of its own."""
        async with asyncio.timeout(60):  # a reader may pause between two lookups of a leader
            while True:
                before = self.own_fetches
                await self.append(b"joining")
                await self.expect_all()
                if self.own_fetches == before:
                    return

    async def _read_main(self):
        for partition in (0, 1):
            self.log.shared_reader.follow((self.topic, partition), 0)
        while True:
            for result in await self.log.shared_reader.read():
                self.main_end = max(self.main_end, result.to_offset)


@pytest.fixture
async def readers(kafka_broker, monkeypatch):
    advance = tails.Tail._advance

    def counted(tail, results):
        readers.own_fetches += 1
        advance(tail, results)

    monkeypatch.setattr(tails.Tail, "_advance", counted)
    async with KafkaLog({"bootstrap_servers": kafka_broker.bootstrap}) as log:
        await log.create_topics([TopicSpec(topic := unique_topic("shared"), 2, 1, {})])
        readers = Readers(log, topic)
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(log.shared_reader.close)
            stack.push_async_callback(readers.tail.aclose)
            stack.callback(readers.main.cancel)
            await readers.join()
            yield readers


async def test_a_tail_goes_on_when_the_main_reader_stalls(readers):
    readers.main.cancel()

    await readers.append(b"alone")

    await readers.expect_all()


async def test_a_tail_repeats_nothing_when_the_main_reader_goes_back(readers):
    readers.log.shared_reader.follow((readers.topic, 0), 0)

    await readers.join()


async def test_a_slow_tail_holds_nobody_up_and_loses_nothing(readers):
    before, end = readers.own_fetches, readers.main_end + 4

    for _ in range(4):
        await readers.append(os.urandom(BEHIND_BYTES_MAX // 2))
    await until(lambda: readers.main_end >= end, 30, "the main reader")

    await readers.expect_all()
    assert readers.own_fetches > before
    await readers.join()


async def test_a_tail_still_notices_a_recreated_topic(readers, kafka_broker):
    cluster = OnKafka(kafka_broker.bootstrap)
    await cluster.recreate(readers.topic)
    await cluster.close()

    with pytest.raises(TopicIdChangedError):
        await asyncio.wait_for(anext(readers.tail), 30)
