"""Continuous writes to real regions, and checks that each write arrived exactly once."""

import asyncio

from aiokafka import AIOKafkaProducer
from confluent_kafka import OFFSET_BEGINNING, TopicPartition

from connectors.kafka.log import KafkaLog
from connectors.producer import StateProducer
from dwcp.client.http import get_json, get_lines, post_json
from tests.harness.asking import eventually
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s

PACE_S = 0.5


class Load:
    """Calls `write` in rounds numbered from 0; `written` counts the acknowledged ones."""

    written = 0

    async def start(self, stack):
        await self.connect(stack)
        self._is_stopping = False
        self._writing = asyncio.create_task(self._write_rounds())
        stack.push_async_callback(self.stop)

    async def stop(self):
        self._is_stopping = True
        await self._writing

    async def check(self, step):
        """Wait for a round that was written after this call; after `stop`, for the last one."""
        rounds = self.written if self._is_stopping else self.written + 2
        await eventually(
            lambda: self.has_arrived(rounds), f"{step}: {rounds} rounds of {self.name}"
        )

    async def _write_rounds(self):
        while not self._is_stopping:
            await self.write()
            self.written += 1
            await pause_s(PACE_S)


class TopicLoad(Load):
    """Writes each round's number to every partition of mirrored topics, and reads the copies.

    Attributes:
        copied: For each partition of a copy, the offset of each round.
    """

    def __init__(self, source, target, partition_counts):
        self.name = f"topics from {source.name}"
        self.source, self.target = source, target
        self._counts = partition_counts
        self._partitions = [(t, p) for t, count in partition_counts.items() for p in range(count)]
        self.copied = {(f"{source.name}.{t}", p): [] for t, p in self._partitions}

    async def connect(self, stack):
        source, target = self.source.broker.bootstrap, self.target.broker.bootstrap
        kafka = StockKafka(source)
        await asyncio.gather(
            *(asyncio.to_thread(kafka.create, *item) for item in self._counts.items())
        )
        await post_json(self.target.url, "/mirror", {"from": self.source.name, "topic": "*"})
        producer = AIOKafkaProducer(bootstrap_servers=source, enable_idempotence=True)
        self._producer = await stack.enter_async_context(producer)
        self._target = StockKafka(target)
        config = {
            "isolation.level": "read_committed",
            "enable.partition.eof": False,
            "fetch.wait.max.ms": 500,
        }
        self._consumer = stack.enter_context(self._target.consumer("load", config))

    async def write(self):
        value = str(self.written).encode()
        sent = [await self._producer.send(t, value, partition=p) for t, p in self._partitions]
        await asyncio.gather(*sent)

    async def has_arrived(self, rounds):
        if not self._consumer.assignment():
            if any(self._target.partition_count(topic) <= p for topic, p in self.copied):
                return False
            self._consumer.assign([TopicPartition(*tp, OFFSET_BEGINNING) for tp in self.copied])
        for record in self._consumer.consume(100_000, timeout=0):
            assert record.error() is None, record.error()
            offsets = self.copied[tp := (record.topic(), record.partition())]
            assert int(record.value()) == len(offsets), f"{tp}: lost or repeated"
            offsets.append(record.offset())
        return all(len(offsets) >= rounds for offsets in self.copied.values())


class StateLoad(Load):
    """Each round puts a document and increments a counter; all regions must show both."""

    def __init__(self, region, readers):
        self.name = f"state-of-{region.name}"
        self._region, self._readers = region, readers

    async def connect(self, stack):
        log = KafkaLog({"bootstrap_servers": self._region.broker.bootstrap})
        stack.push_async_callback(log.close)
        self._producer = await stack.enter_async_context(StateProducer(log, name="load"))

    async def write(self):
        await (await self._producer.put(f"{self.name}/{self.written}", {"n": self.written}))
        await (await self._producer.add(self.name, {"/n": 1}))

    async def has_arrived(self, rounds):
        for url in self._readers:
            count = (await get_json(url, f"/state/{self.name}"))["document"]["n"]
            in_flight = 0 if self._writing.done() else 1
            assert count <= self.written + in_flight, "an increment was applied twice"
            lines = get_lines(url, "/state", {"prefix": f"{self.name}/"})
            numbers = {line["document"]["n"] async for line in lines}
            if count < rounds or not numbers.issuperset(range(rounds)):
                return False
        return True
