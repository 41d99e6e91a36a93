"""A source topic, a target topic and a group on real Kafka, for Faust apps and their writers."""

import asyncio
import json

from aiokafka import AIOKafkaProducer
from confluent_kafka.admin import OffsetSpec

from connectors.kafka.log import KafkaLog
from connectors.kafka.offset_writer import Derived, OffsetWriter
from connectors.log import Append, NewRecord
from dwcp.faust import App, Change
from tests.harness.kafka import unique_topic
from tests.harness.stock import StockKafka
from tests.harness.waiting import until


class Kafka:
    def __init__(self, bootstrap, folder, stack):
        self._bootstrap, self._folder, self._stack = bootstrap, folder, stack
        self.client = {"bootstrap_servers": bootstrap}
        self.stock = StockKafka(bootstrap)
        self.log = KafkaLog(self.client)
        self.group, self.source, self.target = map(unique_topic, ("app", "source", "target"))

    def writer(self):
        writer = OffsetWriter(self.client, self.group, self.source, 0, targets=[self.target])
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
            values = await asyncio.to_thread(self.stock.values, self.target)
            return [*map(json.loads, values)]

        async def has_all():
            return len(await written()) >= len(values)

        await until(has_all, 60, "the commit")
        assert await written() == values

    async def feed(self, *values):
        await self.log.append(self.source, 0, [NewRecord(None, value) for value in values])

    async def until_committed(self, offsets=None):
        """Wait for the group's offsets; by default, until it has no lag."""

        def is_committed():
            commits = self.stock.committed(self.group, self.source)
            wanted = offsets or self.stock.offsets(self.source, OffsetSpec.latest())
            return {p: c.offset for p, c in commits.items() if c.offset} == {
                p: offset for p, offset in enumerate(wanted) if offset
            }

        await until(lambda: asyncio.to_thread(is_committed), 40, "the group's offsets")

    async def feed_transactions(self, numbers, key=None):
        """Commit each even number, and abort each odd one."""
        async with AIOKafkaProducer(**self.client, transactional_id=self.source) as producer:
            for number in numbers:
                await producer.begin_transaction()
                await producer.send_and_wait(self.source, b"%d" % number, key)
                await (producer.abort_transaction if number % 2 else producer.commit_transaction)()

    async def reader(self, values):
        """Start an app with a plain agent that appends to `values`."""
        app = self.app()

        @app.agent(app.topic(self.source))
        async def collect(stream):
            async for value in stream:
                values.append(value)

        await app.start()
        return app

    async def counter(self):
        """Start an app that writes one change for each event, exactly once."""
        app = self.app()
        app.exactly_once(app.topic(self.source))(lambda n: [Change("a", add={"/n": n})])
        await app.start()
        return app

    async def expect_counted(self, numbers):
        await self.expect([{"entity": "a", "type": "", "add": {"/n": n}} for n in numbers])

    def recreate(self, numbers):
        """Blocks the event loop, so that an app sees only the result."""
        self.stock.delete(self.source)
        self.stock.create(self.source)
        self.stock.write(self.source, [b"%d" % number for number in numbers])

    def app(self):
        app = App(
            self.group,
            broker=f"kafka://{self._bootstrap}",
            datadir=self._folder,
            web_enabled=False,
            topic_disable_leader=True,
            stream_recovery_delay=0,
            broker_commit_interval=0.2,
        )
        self._stack.push_async_callback(app.stop)
        return app
