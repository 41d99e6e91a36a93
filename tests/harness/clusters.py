"""What a contract test needs of a cluster beside its `Log`: to do what only others do."""

import contextlib
import functools
import time
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final, Protocol
from unittest.mock import patch

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

from connectors.kafka.log import KafkaLog
from connectors.log import Log, LogRecord, NewRecord, RecordRange, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from tests.harness.kafka import unique_topic
from tests.harness.stock import StockKafka
from tests.harness.waiting import until


class Cluster(Protocol):
    """A `Log` under test, and its cluster's other face."""

    log: Log

    async def abort(self, topic: str, partition: int, records: Sequence[NewRecord]) -> None:
        """Append records in a transaction that is aborted."""
        ...

    async def truncate(self, topic: str, partition: int, before_offset: int) -> None:
        """Drop old records, as retention does."""
        ...

    async def recreate(self, topic: str) -> None:
        """Delete a topic and create it again."""
        ...

    def member(self, group: str, topic: str, /) -> contextlib.AbstractAsyncContextManager[None]:
        """Let a consumer be in a group during the block."""
        ...

    async def close(self) -> None:
        """Release everything."""
        ...


class InMemory:
    """A cluster in memory."""

    def __init__(self) -> None:
        self.cluster: Final = MemoryCluster(lambda: time.time_ns() // 1_000_000)
        self.log: Log = MemoryLog(self.cluster)

    async def abort(self, topic: str, partition: int, records: Sequence[NewRecord]) -> None:
        for record in [*records, NewRecord(None, b"marker")]:
            self.cluster.append(topic, partition, record, is_aborted=True)
        self.cluster.appended.set()

    async def truncate(self, topic: str, partition: int, before_offset: int) -> None:
        self.cluster.truncate(topic, partition, before_offset)

    async def recreate(self, topic: str) -> None:
        self.cluster.recreate(topic)

    @contextlib.asynccontextmanager
    async def member(self, group: str, _topic: str) -> AsyncIterator[None]:
        self.cluster.groups_with_members.add(group)
        yield
        self.cluster.groups_with_members.remove(group)

    async def close(self) -> None:
        await self.log.close()


class OnKafka:
    """A Kafka cluster."""

    def __init__(self, bootstrap: str, **client: Any) -> None:
        self.client: Final = {"bootstrap_servers": bootstrap, **client}
        self.log: Log = KafkaLog(self.client)

    @functools.cached_property
    def stock(self) -> StockKafka:
        return StockKafka(self.client["bootstrap_servers"])

    async def abort(self, topic: str, partition: int, records: Sequence[NewRecord]) -> None:
        async with self.transactional() as producer:
            await producer.begin_transaction()
            for record in records:
                last = await producer.send_and_wait(topic, record.value, record.key, partition)
            await producer.abort_transaction()

        async def is_marked() -> bool:  # Kafka answers before it has written the marker
            return (await self.log.end_offsets(topic, [partition]))[partition] > int(last.offset)

        await until(is_marked, 60, "the marker of an aborted transaction")

    def transactional(self) -> AIOKafkaProducer:
        """Make a producer with a transactional id of its own."""
        return AIOKafkaProducer(**self.client, transactional_id=unique_topic("transaction"))

    async def truncate(self, topic: str, partition: int, before_offset: int) -> None:
        self.stock.trim(topic, before_offset, partition)

    async def recreate(self, topic: str) -> None:
        (info,) = await self.log.describe_topics([topic])
        self.stock.delete(topic)

        async def is_gone() -> bool:
            return topic not in await self.log.list_topics()

        await until(is_gone, 60, f"the deletion of {topic}")
        await self.log.create_topics([TopicSpec(topic, info.partition_count, 1, info.settings)])

    @contextlib.asynccontextmanager
    async def member(self, group: str, topic: str) -> AsyncIterator[None]:
        async with AIOKafkaConsumer(topic, **self.client, group_id=group) as consumer:
            while not consumer.assignment():
                await consumer.getmany(timeout_ms=100)
            yield

    async def close(self) -> None:
        await self.log.close()


async def new_topic(log: Log, partition_count: int = 1, **settings: str) -> str:
    """Create a topic of one's own; underscores in settings' names stand for dots."""
    name = unique_topic("contract")
    named = {setting.replace("_", "."): value for setting, value in settings.items()}
    assert await log.create_topics([TopicSpec(name, partition_count, settings=named)]) == []
    # A busy broker lists a topic before it leads it, and clients would have to repeat requests.
    await log.end_offsets(name)
    return name


def impatient(log: KafkaLog):
    """Let appends give up after a second, but only during the block."""
    return patch.object(log, "_append_timeout_s", 1.0)


def values(*texts: str) -> list[NewRecord]:
    """Return records with these values and no key."""
    return [NewRecord(None, text.encode()) for text in texts]


async def take(
    log: Log, topic: str, positions: dict[int, int], ends: dict[int, int], bytes_max: int = 524_288
) -> list[list[RecordRange]]:
    """Return what a tail gives until it has passed `ends`, checked to be without a hole."""
    at = dict(positions)
    items: list[list[RecordRange]] = []
    tail = log.tail(topic, positions, bytes_max=bytes_max)
    try:
        while any(at[partition] < end for partition, end in ends.items()):
            ranges = await anext(tail)
            assert ranges, "an item holds at least one range"
            for part in ranges:
                assert part.from_offset == at[part.partition] < part.to_offset
                assert all(part.from_offset <= r.offset < part.to_offset for r in part.records)
                at[part.partition] = part.to_offset
            items.append(ranges)
    finally:
        await tail.aclose()
    return items


def flat(items: list[list[RecordRange]], partition: int = 0) -> list[LogRecord]:
    """Return one partition's records in order."""
    return [
        r
        for ranges in items
        for part in ranges
        if part.partition == partition
        for r in part.records
    ]
