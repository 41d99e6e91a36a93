"""Fetches a node's state partitions in rounds, and makes one Faust event of each topic's batches.

Faust and aiokafka spend longer on an event, and on its way between their threads, than applying a
change takes. So the fetches are our own, on the event loop, and the batches stay unopened.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, NamedTuple, Protocol

from connectors.batches.opening import in_turns, opened
from connectors.batches.record_batch import read_header
from connectors.errors import CorruptBatchError
from connectors.kafka.log import KafkaLog
from connectors.log import FetchedBatches, LogRecord, TopicPartition
from connectors.records import in_portions
from connectors.retries import PAUSE_MAX_S, Retries
from connectors.supervisor import in_module
from schemas.errors import LogError, OffsetOutOfRangeError
from streams.topics import STATE, UNREADABLE
from streams.worker.fetch_pace import FetchPace

EVENT_BYTES: Final = 1 << 20  # compressed; a larger delivery is an event of its own
SKIP_S: Final = 0.01  # the pause after a damaged batch or a wrong offset


class Delivery(NamedTuple):
    """One partition's part of a fetch. With an error, the record at `to_offset` is damaged.

    Attributes:
        fetched_s: By `time.monotonic`, after Kafka answered.
        gap_from: No committed record stands between this offset and the first one here.
    """

    fetched: FetchedBatches
    record_count: int
    fetched_s: float
    gap_from: int
    size_bytes: int

    def portions(self) -> Iterator[list[LogRecord]]:
        """Yield the records, and a stand-in for a damaged one: an error would end the node."""
        fetched = self.fetched
        try:
            for ranges in opened([fetched]):
                yield from in_portions([*chain.from_iterable(part.records for part in ranges)])
        except CorruptBatchError:  # the replay finds the batch again, and reports it
            yield [LogRecord(fetched.to_offset - 1, 0, b"", b"", UNREADABLE)]
        if fetched.error is not None:
            yield [LogRecord(fetched.to_offset, 0, b"", b"", UNREADABLE)]


class DeliverySource(Protocol):
    """The consumer, from one rebalance to the next."""

    @property
    def is_current(self) -> bool:
        """Whether no rebalance has begun since the fetch."""
        ...

    def note_read(self, delivery: Delivery) -> None:
        """Tell Faust's monitor that a delivery no longer waits."""
        ...

    def acknowledge(self, delivery: Delivery) -> None:
        """Let its offsets be committed."""
        ...

    def pause(self, delivery: Delivery) -> None:
        """Fetch no more of its partition, until `resume` or a rebalance."""
        ...

    def resume(self, delivery: Delivery) -> None:
        """Fetch its partition again, if that was paused."""
        ...


class TopicRound(NamedTuple):
    """The value of an agent's event. The agent acknowledges each delivery at `source`."""

    deliveries: Sequence[Delivery]
    source: DeliverySource

    @property
    def record_count(self) -> int:
        """Of all deliveries."""
        return sum([delivery.record_count for delivery in self.deliveries])


def in_events(deliveries: Iterable[Delivery]) -> Iterator[list[Delivery]]:
    """Group a fetch by topic, up to `EVENT_BYTES` each: Faust's queues count only events."""
    events: dict[str, list[Delivery]] = {}
    sizes: dict[str, int] = {}
    for delivery in deliveries:
        topic = delivery.fetched.topic
        if topic in events and sizes[topic] + delivery.size_bytes > EVENT_BYTES:
            yield events.pop(topic)
            del sizes[topic]
        events.setdefault(topic, []).append(delivery)
        sizes[topic] = sizes.get(topic, 0) + delivery.size_bytes
    yield from events.values()


class DeliveryReader:
    """Reads on after every error, as a consumer with `auto.offset.reset=earliest` does.

    The partitions themselves find out whether a log was truncated or replaced.

    Attributes:
        offsets: The next one to fetch, by partition.
    """

    def __init__(self, log_: KafkaLog, pace: FetchPace) -> None:
        self.offsets: dict[TopicPartition, int] = {}
        self._log = log_
        self._reader = log_.shared_reader
        self._reader.pause_s = pace.round_s
        self._pace = pace
        self._delivered_ends: dict[TopicPartition, int] = {}
        self._retries: dict[TopicPartition, asyncio.Task[None]] = {}

    def seek(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Read these partitions from now on, and no others."""
        while self._retries:
            self._retries.popitem()[1].cancel()
        self._reader.unfollow_all()
        self.offsets.clear()
        for tp, offset in offsets.items():
            self._follow(tp, offset)

    async def read(self) -> list[Delivery]:
        """Wait for the next round. It is empty if only transaction markers have come."""
        await self._pace.wait()
        results = await self._reader.read()
        if all(result.to_offset >= result.end_offset for result in results):  # no backlog
            has_own = any(result.batches for result in results if result.topic == STATE)
            self._pace.add_round(has_own_records=has_own)
        fetched_s = time.monotonic()
        deliveries = []
        for result in chain.from_iterable(in_turns(results)):
            tp = result[:2]
            self.offsets[tp] = result.to_offset
            if result.error is not None:
                self._retries[tp] = asyncio.ensure_future(self._retry(tp, result.error))
            if result.batches or isinstance(result.error, CorruptBatchError):
                deliveries.append(self._delivery(result, fetched_s))
        return deliveries

    async def close(self) -> None:
        """Stop fetching."""
        self.seek({})
        await self._reader.close()

    def _follow(self, tp: TopicPartition, offset: int) -> None:
        self.offsets[tp] = self._delivered_ends[tp] = offset
        self._reader.follow(tp, offset)

    def _delivery(self, result: FetchedBatches, fetched_s: float) -> Delivery:
        headers = [*map(read_header, result.batches)]
        count = sum(min(h.record_count, h.next_offset - result.from_offset) for h in headers)
        size_bytes = sum(map(len, result.batches))
        delivery = Delivery(result, count, fetched_s, self._delivered_ends[result[:2]], size_bytes)
        if headers:
            self._delivered_ends[result[:2]] = headers[-1].next_offset
        return delivery

    async def _retry(self, tp: TopicPartition, error: LogError) -> None:
        topic, partition = tp
        offset = self.offsets[tp]
        retries = Retries("fetch.failed", on=Exception, topic=topic, partition=partition)
        with in_module("state"), retries:
            if isinstance(error, CorruptBatchError):
                offset += 1
            elif isinstance(error, OffsetOutOfRangeError):
                starts = await retries.until_done(
                    lambda: self._log.start_offsets(topic, [partition])
                )
                offset = starts[partition]
            else:
                retries.note_failure(error)
            await retries.pause(SKIP_S if retries.error is None else PAUSE_MAX_S)
        self._follow(tp, offset)
