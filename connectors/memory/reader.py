"""The `BatchReader` and the `OffsetWatch` of `MemoryLog`."""

import asyncio
import contextlib
from collections.abc import (
    Collection,
    Iterator,
    Mapping,
)
from itertools import groupby
from typing import Final, NamedTuple

from connectors.batches.record_batch import rebuilt
from connectors.errors import (
    CorruptBatchError,
)
from connectors.log import (
    EpochOffset,
    FetchedBatches,
    Log,
    LogRecord,
    PartitionOffsets,
    ReadStatus,
    TopicPartition,
)
from connectors.memory.cluster import MemoryCluster
from schemas.errors import (
    LogError,
    NoLeaderError,
)

POLL_S: Final = 0.5  # tests set and clear faults without an event


class _Position(NamedTuple):
    offset: int
    topic_id: str
    leader_epoch: int | None


class MemoryOffsetWatch(NamedTuple):
    """See `OffsetWatch`."""

    log: Log

    async def offsets(
        self, partitions: Collection[TopicPartition], written: Collection[TopicPartition]
    ) -> Mapping[TopicPartition, PartitionOffsets | LogError]:
        """See `OffsetWatch`."""
        del written
        return await self.log.partition_offsets(partitions)

    async def close(self) -> None:
        """See `OffsetWatch`."""


class MemoryBatchReader:
    """See `BatchReader`; a result holds all that is new in a partition."""

    def __init__(self, cluster: MemoryCluster, poll_s: float | None = POLL_S) -> None:
        self._cluster = cluster
        self._positions: dict[TopicPartition, _Position] = {}
        self._paused: set[tuple[str, int]] = set()
        self._statuses: dict[TopicPartition, ReadStatus] = {}
        self._poll_s = poll_s
        self._waiting: asyncio.Timeout | None = None

    def follow(
        self,
        topic: str,
        partition: int,
        offset: int,
        *,
        topic_id: str = "",
        leader_epoch: int | None = None,
    ) -> None:
        """See `BatchReader`."""
        self._paused.discard((topic, partition))
        self._positions[topic, partition] = _Position(offset, topic_id, leader_epoch)
        self._statuses.pop((topic, partition), None)
        self._wake()

    def unfollow(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._positions.pop((topic, partition), None)
        self._statuses.pop((topic, partition), None)

    def status(self, topic: str, partition: int) -> ReadStatus:
        """See `BatchReader`."""
        return self._statuses.get((topic, partition), ReadStatus())

    def slow_bytes_per_s(self) -> int | None:
        """See `BatchReader`."""
        return None

    def gathering_s(self) -> float:
        """See `BatchReader`."""
        return 0.0

    def pause(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._paused.add((topic, partition))

    def resume(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._paused.discard((topic, partition))
        self._wake()

    async def read(self) -> list[FetchedBatches]:
        """See `BatchReader`."""
        while True:
            found = [one for one in map(self._read, list(self._positions)) if one is not None]
            if found:
                return found
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._poll_s) as waiting:
                    self._waiting = waiting
                    try:
                        await self._cluster.appended.wait_for_other(self._versions)
                    finally:
                        self._waiting = None

    def _versions(self) -> list[object]:
        return self._cluster.versions(self._positions)

    def _wake(self) -> None:
        if self._waiting is not None and not self._waiting.expired():
            self._waiting.reschedule(0)

    def _read(self, tp: TopicPartition) -> FetchedBatches | None:
        if tp in self._paused:
            return None
        try:
            return self._fetch(tp)
        except NoLeaderError as error:
            self._statuses[tp] = self.status(*tp)._replace(error=error)
            return None
        except LogError as error:
            at = self._positions[tp].offset
            self.unfollow(*tp)
            return FetchedBatches(*tp, at, at, at, [], error)

    def _fetch(self, tp: TopicPartition) -> FetchedBatches | None:
        cluster = self._cluster
        at, topic_id, epoch = self._positions[tp]
        _, stable, high_watermark, _ = cluster.bounds(tp)
        cluster.check_topic_id(tp[0], topic_id)
        if epoch is not None:
            cluster.check_position(tp, EpochOffset(at, epoch))
        corrupt_at = cluster.first_corrupt(tp, range(at, stable))
        if corrupt_at == at:
            raise CorruptBatchError(at, at + 1)
        end = max(at, stable) if corrupt_at is None else corrupt_at
        records = cluster.read(*tp, at, end).records
        self._statuses[tp] = ReadStatus(high_watermark, stable, asyncio.get_running_loop().time())
        if end > at:
            epoch = cluster.epoch_at(tp, end - 1)
        self._positions[tp] = _Position(end, cluster.topic_id(tp[0]), epoch)
        if end == at:
            return None
        batches = [*self._batches(tp, records)]
        return FetchedBatches(*tp, at, end, stable, batches, None, high_watermark, epoch)

    def _batches(self, tp: TopicPartition, records: list[LogRecord]) -> Iterator[bytes]:
        """Yield a batch for each run of consecutive offsets within one leader epoch."""
        for epoch, same_epoch in groupby(records, lambda r: self._cluster.epoch_at(tp, r.offset)):
            for _, numbered in groupby(
                enumerate(same_epoch), lambda item: item[1].offset - item[0]
            ):
                run = [record for _, record in numbered]
                yield rebuilt(run, run[-1].offset + 1, leader_epoch=epoch)

    async def close(self) -> None:
        """See `BatchReader`."""
