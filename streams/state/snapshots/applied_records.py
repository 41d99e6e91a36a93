"""Checks, after a leader election, that a partition still holds the records that were applied.

Faust's consumer knows no leader epochs. If an unclean election truncates a log and it grows again,
the consumer reads on as if nothing had happened. So checksums of the records applied lately are
kept, and compared with the log whenever its leader epoch has changed.
"""

import json
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Final, NamedTuple

import deflate

from connectors.errors import LogDivergedError, OpenTransactionError
from connectors.log import EpochOffset, Headers, Log, LogRecord, PartitionOffsets, TopicPartition
from connectors.records import records_until
from schemas.errors import LogError

RECORDS_MAX: Final = 50_000  # remembered between two checks
HEADER: Final = "dwcp.applied"  # of a snapshot's manifest
_OFFSET: Final = itemgetter(0)  # of a record


class Observation(NamedTuple):
    """Kafka's `bounds` of some partitions, and by topic one's `applied_ends` from before that."""

    applied_ends: Mapping[str, int]
    bounds: Mapping[TopicPartition, PartitionOffsets | LogError]


class AppliedRecords:
    """Of one partition of one topic.

    Args:
        leader_epoch: In which the records were read, if known.
        checksums: Offset and checksum of each, ascending.
    """

    def __init__(
        self, leader_epoch: int | None = None, checksums: Sequence[tuple[int, int]] = ()
    ) -> None:
        self.leader_epoch = leader_epoch
        # In arrays, because the cycle collector would visit a pair for each record.
        self._offsets = array("q", [offset for offset, _ in checksums])
        self._checksums = array("L", [checksum for _, checksum in checksums])
        self._election: PartitionOffsets | None = None
        self._reopened: set[int] = set()  # first offsets of transactions that lost their marker

    @property
    def last(self) -> tuple[int, int] | None:
        """The offset and checksum of the last record."""
        return (self._offsets[-1], self._checksums[-1]) if self._offsets else None

    def note(self, records: Sequence[LogRecord]) -> None:
        """Remember records that were applied; their offsets ascend."""
        if self._offsets:
            records = records[bisect_left(records, (self._offsets[-1] + 1,)) :]
        self._offsets.fromlist([*map(_OFFSET, records)])
        self._checksums.fromlist(_checksums(records))
        self._forget(len(self._offsets) - RECORDS_MAX)

    def has(self, offset: int) -> bool:
        """Tell whether the record at an offset is among those that are remembered."""
        index = bisect_left(self._offsets, offset)
        return index < len(self._offsets) and self._offsets[index] == offset

    async def check(
        self, log: Log, tp: TopicPartition, bounds: PartitionOffsets, position: int
    ) -> int | None:
        """Return the offset from which the log holds other records, if it does.

        Args:
            log: The region's log.
            tp: The partition.
            bounds: Its offsets and leader epoch.
            position: The next offset to apply, from before `bounds` was asked for.

        Raises:
            OpenTransactionError: The election has lost a marker, which hides applied records.
        """
        if self.leader_epoch is None:
            self.leader_epoch = bounds.leader_epoch
        if bounds.leader_epoch < self.leader_epoch:  # a former leader has answered
            return None
        if (aborted_at := await self._find_abort(log, tp, bounds)) is not None:
            return aborted_at
        if bounds.leader_epoch > self.leader_epoch:
            diverged_at = await self._compare(
                log, tp, bounds, EpochOffset(position, self.leader_epoch)
            )
            if diverged_at is not None:
                return diverged_at
            # The consumer may still have records of the former leader in its buffer.
            if self._election is None or self._election.leader_epoch != bounds.leader_epoch:
                self._election = bounds
            elif position >= self._election.last_stable_offset:
                self.leader_epoch = bounds.leader_epoch
        self._forget(bisect_left(self._offsets, position) - 1)  # the last one vouches for them
        return None

    def _forget(self, count: int) -> None:
        if count > 0:
            del self._offsets[:count], self._checksums[:count]

    async def _find_abort(
        self, log: Log, tp: TopicPartition, bounds: PartitionOffsets
    ) -> int | None:
        """Return the first offset of a transaction that lost its marker and was then aborted."""
        for offset in sorted(self._reopened):
            if offset >= bounds.last_stable_offset:
                break
            is_retained = offset >= bounds.start_offset
            if is_retained and not (await log.read(*tp, offset, offset + 1)).records:
                return offset
            self._reopened.discard(offset)
        return None

    async def _compare(
        self, log: Log, tp: TopicPartition, bounds: PartitionOffsets, position: EpochOffset
    ) -> int | None:
        noted = zip(self._offsets, self._checksums, strict=True)
        applied = {at: crc for at, crc in noted if bounds.start_offset <= at < position.offset}
        if not applied:
            return None
        first, end = min(applied), min(max(applied) + 1, bounds.last_stable_offset)
        records = records_until(log, tp[0], {tp[1]: first}, {tp[1]: end})
        stored = {record.offset: _checksums([record])[0] async for _, record in records}
        differing = next((at for at, crc in applied.items() if stored.get(at) != crc), None)
        if differing is None:
            return None
        is_hidden = bounds.last_stable_offset <= differing < bounds.high_watermark
        if differing > first and not is_hidden:
            return max(at for at in applied if at < differing) + 1
        failure = (await log.check_positions({tp: position})).get(tp)
        if isinstance(failure, LogDivergedError):
            return min(differing, failure.diverged_at)
        if is_hidden:
            if bounds.last_stable_offset < first:
                self._reopened.add(bounds.last_stable_offset)
            raise OpenTransactionError(*tp, bounds.last_stable_offset)
        if failure is not None and not isinstance(failure, OpenTransactionError):
            raise failure
        return first


def to_headers(applied: Mapping[str, AppliedRecords]) -> Headers:
    """Return what a manifest keeps: the last record of each topic."""
    last = {
        topic: [records.leader_epoch, *records.last]
        for topic, records in applied.items()
        if records.last
    }
    return ((HEADER, json.dumps(last).encode()),)


def from_headers(headers: Headers) -> dict[str, AppliedRecords]:
    """Undo `to_headers`; a manifest without the header has nothing."""
    last = json.loads(dict(headers).get(HEADER, b"{}"))
    return {
        topic: AppliedRecords(epoch, [(at, crc)]) for topic, (epoch, at, crc, *_) in last.items()
    }


def applied_ends(applied: Mapping[str, AppliedRecords]) -> dict[str, int]:
    """Return, by topic, the offset after the last record that was applied."""
    return {topic: records.last[0] + 1 if records.last else 0 for topic, records in applied.items()}


async def find_divergence(
    log: Log,
    partition: int,
    applied: Mapping[str, AppliedRecords],
    observation: Observation | None = None,
) -> dict[str, int]:
    """Return, by topic, from which offset a partition holds other records than were applied.

    Kafka is asked for the partition's bounds, unless there is an `observation`.

    Raises:
        LogError: Kafka does not say.
    """
    tps = [(topic, partition) for topic in applied]
    if observation is None:
        observation = Observation(applied_ends(applied), await log.partition_offsets(tps))
    positions, diverged = observation.applied_ends, {}
    hidden: OpenTransactionError | None = None
    for tp in tps:
        bounds = observation.bounds[tp]
        if not isinstance(bounds, PartitionOffsets):
            raise bounds
        try:
            if (at := await applied[tp[0]].check(log, tp, bounds, positions[tp[0]])) is not None:
                diverged[tp[0]] = at
        except OpenTransactionError as error:
            hidden = error
    if hidden is not None and not diverged:
        raise hidden
    return diverged


async def has_record(log: Log, tp: TopicPartition, offset: int, checksum: int) -> bool:
    """Tell whether a partition holds a record that was applied; raises `LogError`."""
    topic, partition = tp
    starts, ends = await log.start_offsets(topic), await log.end_offsets(topic)
    if not starts[partition] <= offset < ends[partition]:
        return False
    records = records_until(log, topic, {partition: offset}, {partition: offset + 1})
    return checksum in _checksums([record async for _, record in records])


def _checksums(records: Iterable[LogRecord]) -> list[int]:
    """Return zlib's checksum of each, which libdeflate computes six times faster."""
    return [
        deflate.crc32(value or b"", time_ms & 0xFFFFFFFF) for _, time_ms, _, value, _ in records
    ]
