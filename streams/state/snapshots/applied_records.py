"""Checks, after a leader election, that a partition still holds the records that were applied.

Faust's consumer knows no leader epochs. If an unclean election truncates a log and it grows again,
the consumer reads on as if nothing had happened. So checksums of the records applied lately are
kept, and compared with the log whenever its leader epoch has changed.
"""

import json
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import deflate

from connectors.errors import LogDivergedError, OpenTransactionError
from connectors.log import EpochOffset, Headers, Log, LogRecord, PartitionOffsets, TopicPartition
from connectors.records import records_until
from schemas.errors import LogError

RECORDS_MAX: Final = 50_000  # remembered between two checks
HEADER: Final = "dwcp.applied"  # of a snapshot's manifest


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
        self, leader_epoch: int | None = None, checksums: Iterable[tuple[int, int]] = ()
    ) -> None:
        self.leader_epoch = leader_epoch
        self.checksums = deque(checksums, RECORDS_MAX)
        self._election: PartitionOffsets | None = None
        self._reopened: set[int] = set()  # first offsets of transactions that lost their marker

    def note(self, records: Iterable[LogRecord]) -> None:
        """Remember records that were applied; their offsets ascend."""
        last = self.checksums[-1][0] if self.checksums else -1
        self.checksums += _checksums(records, last)

    def has(self, offset: int) -> bool:
        """Tell whether the record at an offset is among those that are remembered."""
        for applied_offset, _ in reversed(self.checksums):
            if applied_offset <= offset:
                return applied_offset == offset
        return False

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
        while len(self.checksums) > 1 and self.checksums[1][0] < position:
            self.checksums.popleft()  # the last one vouches for those before it
        return None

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
        applied = {
            at: crc for at, crc in self.checksums if bounds.start_offset <= at < position.offset
        }
        if not applied:
            return None
        first, end = min(applied), min(max(applied) + 1, bounds.last_stable_offset)
        records = records_until(log, tp[0], {tp[1]: first}, {tp[1]: end})
        stored = {at: crc async for _, record in records for at, crc in _checksums([record])}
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
        topic: [records.leader_epoch, *records.checksums[-1]]
        for topic, records in applied.items()
        if records.checksums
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
    return {
        topic: records.checksums[-1][0] + 1 if records.checksums else 0
        for topic, records in applied.items()
    }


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
    return (offset, checksum) in _checksums([record async for _, record in records])


def _checksums(records: Iterable[LogRecord], after: int = -1) -> list[tuple[int, int]]:
    """Return offsets and checksums. They are zlib's, which libdeflate computes six times faster."""
    return [
        (offset, deflate.crc32(value or b"", time_ms & 0xFFFFFFFF))
        for offset, time_ms, _, value, _ in records
        if offset > after
    ]
