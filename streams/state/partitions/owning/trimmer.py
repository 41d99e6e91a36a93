"""Deletes a partition's records that are both in its snapshot and older than the retention."""

from collections.abc import Mapping
from contextlib import aclosing

from connectors.log import Append, TopicPartition
from connectors.records import records_until
from streams.state.partitions.appending.detour_set import DetourSet
from streams.state.partitions.applying.applier import RecordApplier
from streams.state.partitions.core import PartitionCore
from streams.topics import APPLIED, REPLICA, STATE


class PartitionTrimmer:
    """The trimmer deletes only what this owner's commits had made needless a round earlier.

    Kafka acknowledges a snapshot before it syncs, but syncs a deletion at once. The round between
    them lets the snapshot reach the disks, and lets those go on who have read an older one. After
    a long stop, it also gives peers the time to fetch the records.

    Kafka fences no deletion, and need not: a successor's snapshot holds all that ours does.

    Attributes:
        overdue: Where the last round had to keep records that are older than the retention.
    """

    def __init__(self, core: PartitionCore, applier: RecordApplier, detours: DetourSet) -> None:
        self.overdue: list[TopicPartition] = []
        self._core = core
        self._log = core.context.log
        self._number = core.state.partition
        self._applier = applier
        self._detours = detours
        self._earlier_starts: dict[TopicPartition, int] = {}

    async def trim(self, retention_ms: Mapping[str, int]) -> None:
        """Take a round in the topics that have a retention here; raises `DwcpError`."""
        starts = self._needed_starts()
        earlier, self._earlier_starts = self._earlier_starts, starts
        now_ms = int(self._core.context.view.staleness.now_ms(self._number))
        overdue = []
        for tp in sorted(starts.keys() & earlier.keys()):
            topic, number = tp
            if topic not in retention_ms:
                continue
            times_ms = {number: max(0, now_ms - retention_ms[topic])}
            expired_end = (await self._log.offsets_at(topic, times_ms))[number]
            start = (await self._log.start_offsets(topic, [number]))[number]
            if (new_start := min(expired_end, starts[tp], earlier[tp])) > start:
                await self._delete(tp, new_start)
            if await self._has_record(tp, range(max(start, starts[tp]), expired_end)):
                overdue.append(tp)
        self.overdue = overdue
        if REPLICA in retention_ms:
            await self._pass_marker()

    def _needed_starts(self) -> dict[TopicPartition, int]:
        """Return the first offset that the next owner would read, by partition."""
        replayed_from = self._core.snapshots.committed_positions
        starts = {(topic, self._number): offset for topic, offset in replayed_from.items()}
        if (detour := self._detours.own).has_backlog:
            starts[STATE, self._number] = min(replayed_from[STATE], detour.next_offset)
        return starts | {(STATE, n): one.next_offset for n, one in self._detours.surplus.items()}

    async def _delete(self, tp: TopicPartition, before_offset: int) -> None:
        topic, number = tp
        # Our offsets would mean other records in a topic that was recreated.
        self._core.snapshots.check_topic_ids(await self._log.topic_ids(APPLIED))
        self._core.lifecycle.require_active()
        await self._log.delete_records(topic, number, before_offset)
        if before_offset == (await self._log.high_watermarks(topic, [number]))[number]:
            await self._close_segment(tp)

    async def _close_segment(self, tp: TopicPartition) -> None:
        """Append a transaction marker, which no reader sees, to a partition that is empty now.

        Kafka keeps deleted records on disk until their segment is closed, and only an append after
        `segment.ms` closes it. If the marker comes too early, its own deletion brings the next.
        """
        await self._core.writer.check_partition(*tp)
        with self._core.lifecycle.writing():
            await self._core.writer.append_all([Append(*tp, [])])

    async def _pass_marker(self) -> None:
        """Let snapshots cover a marker at the end of the replica topic, so that it can expire."""
        position = self._applier.positions[REPLICA]
        end = (await self._log.end_offsets(REPLICA, [self._number]))[self._number]
        unapplied = range(position, end)
        if unapplied and not await self._has_record((REPLICA, self._number), unapplied):
            await self._applier.replay(REPLICA, end)

    async def _has_record(self, tp: TopicPartition, offsets: range) -> bool:
        """Tell whether some offsets hold more than markers and aborted records."""
        topic, number = tp
        records = records_until(self._log, topic, {number: offsets.start}, {number: offsets.stop})
        async with aclosing(records):
            return await anext(records, None) is not None
