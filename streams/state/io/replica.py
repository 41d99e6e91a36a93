"""The entity store of a node at work: partitions taken, folded, snapshot and given up.

Order of a partition's life: `take` (shut out the last owner's snapshots, load the newest, replay
both topics to their ends), then `fold_state` and `fold_replica` for every record, `take_in` for
what links bring, `snapshot` from time to time, `drop`. Folding itself is `streams.state`; this
shell reads the clock and talks to the log.

Records of a partition that is not held, or still being restored, are noted and left out; the end
of a restore reads them again.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import structlog

from connectors.log import Log, LogRecord, NewRecord, RecordRange
from schemas.errors import (
    DwcpError,
    LogError,
    PartitionNotHeldError,
    PeerRefusedError,
    RecordTooLargeError,
)
from schemas.log_trouble import (
    HINT,
    LogStoppedError,
    LogTroubleError,
    LogTruncatedError,
    PartitionCountChangedError,
)
from schemas.registry import Record
from streams import topics
from streams.kafka_access import group_of
from streams.replication import replica_records
from streams.state.dead_letters import Place
from streams.state.io.folding import Folding
from streams.state.io.owned_partition import OwnedPartition
from streams.state.io.restore import replay, restore
from streams.state.merged import MergedNote
from streams.state.merging import merge_bucket
from streams.state.partition import PartitionState
from streams.state.pauses import Pause
from streams.state.snapshot import encode_bucket
from streams.state.store import StateStore
from streams.topics import FOLDED, UNREADABLE

log = structlog.get_logger(__name__)

# A transaction's marker takes one offset. More may be aborted records, or records that are gone.
MARKER_OFFSETS: Final = 1


def writer_name(region: str, partition: int) -> str:
    """Return the transactional id of a partition's only writer."""
    return f"{group_of(region)}-{partition}"


class Replica(Folding):
    """One node's entity store and its counters.

    Args:
        region: Our region.
        partition_count: Partitions of the state topics.
        log_: The region's log.

    Attributes:
        log_id: Id of our own log; empty until a partition was taken.
        restored: What the last restore of each partition cost.
        on_lost: Told when a partition's writer failed; it has to be dropped and taken again.
        on_trouble: Told what is wrong with a partition that is nobody's.
        on_reached: Told when state of a partition that came from a peer is durable.
    """

    def __init__(self, region: str, partition_count: int, log_: Log) -> None:
        super().__init__(StateStore(region, partition_count), log_)
        self.log_id = ""
        self.restored: dict[int, dict[str, float]] = {}
        self.on_lost: Callable[[int, DwcpError], None] = lambda _partition, _error: None
        self.on_trouble: Callable[[int, DwcpError], None] = lambda _partition, _error: None
        self.on_reached: Callable[[int], None] = lambda _partition: None
        self.conversions.lose = self._lose
        self._holdings: dict[int, OwnedPartition] = {}
        self._left_out: dict[tuple[str, int], int] = {}  # what restores have to pass

    @property
    def held(self) -> frozenset[int]:
        """Partitions that are restored and whose writer is ours: what links may carry."""
        held = (p for p, h in self._holdings.items() if h.is_restored and not h.is_lost)
        return frozenset(held)

    @property
    def pauses(self) -> dict[int, DwcpError]:
        """Why nothing more is applied of a partition that is held, by partition."""
        return {p: one.error for p, h in self._holdings.items() for one in h.pauses.values()}

    async def restore(self, partitions: Iterable[int] | None = None) -> None:
        """Take partitions, all unless told which, one after the other."""
        for partition in range(self.store.partition_count) if partitions is None else partitions:
            await self.take(partition)

    async def take(self, partition: int) -> None:
        """Become the writer of a partition, load its snapshot and replay both topics.

        Raises:
            LogError: Kafka did not do its part; nothing is held.
        """
        began = time.monotonic()
        state = PartitionState(partition, self.store.partition_count, self.store.resident)
        writer = await self._log.open_writer(writer_name(self.region, partition))
        holding = OwnedPartition(self.region, state, self._log, writer)
        holding.on_reached = lambda: self.on_reached(partition)
        self._holdings[partition] = holding
        try:
            found = await restore(self._log, holding, self._fold, self._left_out)
            self.log_id = holding.logs[topics.STATE]
            holding.is_restored = True
            holding.unchecked.update(FOLDED)
            state.reach(
                state.floor(self.region)
            )  # mostly the logs were replayed beyond all of them
            state.set_resident(self.store.resident)  # it may have changed meanwhile
            self.store.partitions[partition] = state
            await self._fold_left_out(holding)
        except LogTroubleError as error:
            await self._write_down(holding, error)
            await self.drop(partition)
            raise
        except BaseException:
            await self.drop(partition)
            raise
        found["seconds"] = round(time.monotonic() - began, 3)
        self.restored[partition] = found
        log.info("restored", partition=partition, **found)

    async def drop(self, partition: int) -> None:
        """Give a partition up; what is under way ends first, for a moment."""
        self.store.partitions.pop(partition, None)
        holding = self._holdings.pop(partition, None)
        if holding is not None:
            holding.is_lost = True
            await holding.writer.close()

    def expect_again(self, partitions: Iterable[int]) -> None:
        """Compare the next records of held partitions with our positions: the group moved."""
        for partition in partitions:
            if partition in self._holdings:
                self._holdings[partition].unchecked.update(FOLDED)

    async def fold_state(self, partition: int, record: LogRecord) -> None:
        """Fold a record of our own log."""
        holding = await self._ready(topics.STATE, partition, record)
        if holding is not None:
            await self._fold(holding, topics.STATE, record)

    async def fold_replica(self, partition: int, record: LogRecord) -> None:
        """Fold a record of our replica topic."""
        holding = await self._ready(topics.REPLICA, partition, record)
        # The consumer group may stand before records that `dwcp topics accept` has passed over.
        if holding is not None and record.offset >= holding.replica_start:
            await self._fold(holding, topics.REPLICA, record)

    def cursors(self, origin: str) -> dict[int, int]:
        """Return from where an origin's log is wanted, of every partition held.

        A partition's replica topic was read to its end when we took it, and since then we know what
        we wrote: all before the cursor is durable. Some behind it may be, too, where an answer was
        lost or another node still writes; it is then appended again, and folded once.
        """
        return {p: self._holdings[p].cursor(origin) for p in sorted(self.held)}

    def check_origin(self, origin: str, log_id: str) -> None:
        """Raise `PeerRefusedError` if our offsets of an origin mean another log than this one."""
        for partition in sorted(self.held):
            known = self._holdings[partition].origins.get(origin)
            if log_id and known and known != log_id:
                raise PeerRefusedError(
                    "region_log",
                    f"{topics.STATE} of {origin!r} is not the topic that {self.region!r} knows in "
                    f"partition {partition}. If its Kafka was lost, run `dwcp federation evict "
                    f"{origin}` and start it with an empty Kafka under another name; else {HINT}",
                )

    async def note_origin(self, origin: str, log_id: str) -> None:
        """Make durable which log of an origin we take, before any of it is taken.

        Raises:
            PeerRefusedError: We know another one.
            PartitionNotHeldError: A partition has moved meanwhile.
            LogError: Kafka did not take it, or did not say; the partition is lost.
        """
        self.check_origin(origin, log_id)
        for partition in sorted(self.held):
            holding = self._writable(partition)
            try:
                await holding.note_origin(origin, log_id)
            except LogError as error:
                self._lose(holding, error)
                raise

    def holding(self, partition: int) -> OwnedPartition:
        """Return a partition that is `held`; raises `PartitionNotHeldError` for any other."""
        return self._writable(partition)

    async def note_merged(self, holding: OwnedPartition, note: MergedNote) -> None:
        """Make a note durable, which proves that nobody has taken the partition from us.

        Raises:
            LogError: Kafka did not take it, or did not say; the partition is lost.
        """
        try:
            await holding.note_merged(note)
        except LogError as error:
            self._lose(holding, error)
            raise

    async def take_in(self, origin: str, part: RecordRange) -> int:
        """Append what is new of a range of an origin's log; returns how many records that was.

        Raises:
            BadUnitError: The range leaves a hole.
            PartitionNotHeldError: The partition has moved, or its writer failed.
            LogError: Kafka did not take it, or did not say; the partition is lost.
        """
        async with self._writable(part.partition).appending[origin]:
            holding = self._writable(part.partition)
            cursor, gap = holding.cursor(origin), holding.gaps.get(origin)
            gap_from = gap.start if gap and gap.stop == cursor else cursor
            records = replica_records(origin, part, {part.partition: cursor}, gap_from)
            if records:
                try:
                    await self._append(holding, records)
                except RecordTooLargeError:
                    await self._take_in_singly(holding, origin, part, records)
                gap_from = part.records[-1].offset + 1
            holding.cursors[origin] = max(cursor, part.to_offset)
            holding.gaps[origin] = range(gap_from, holding.cursors[origin])
            return len(records)

    def applied(self, partition: int) -> tuple[int, dict[str, int]]:
        """Return the next offset to apply of the replica topic, and of each origin's log.

        Raises:
            PartitionNotHeldError: The partition has moved.
        """
        holding = self._writable(partition)
        return holding.positions[topics.REPLICA], dict(holding.state.vector)

    def origin_log_id(self, origin: str, partition: int) -> str:
        """Return the topic id that a held partition's offsets of an origin refer to, if known."""
        return self._holdings[partition].origins.get(origin, "")

    def encode_bucket(self, partition: int, bucket: int) -> list[bytes]:
        """Return a bucket for another region, in chunks.

        Raises:
            PartitionNotHeldError: The partition has moved.
        """
        return encode_bucket(self._writable(partition).state, bucket)

    def buckets_before(self, partition: int, origin: str, start: int) -> list[int]:
        """Return the buckets that lack something from before an offset of an origin's log."""
        state = self._writable(partition).state
        buckets = range(len(state.buckets))
        return [b for b in buckets if state.bucket_vector(b).get(origin, 0) < start]

    async def take_bucket(
        self, partition: int, bucket: int, entities: Iterable[Record], vector: Mapping[str, int]
    ) -> None:
        """Join a bucket of another region to ours; the next snapshot makes it durable.

        Raises:
            LogTroubleError: That region knows more of our log than we have.
            PartitionNotHeldError: The partition has moved.
            LogError: Kafka did not say.
        """
        end = (await self._log.end_offsets(topics.STATE, [partition]))[partition]
        holding = self._writable(partition)
        if vector.get(self.region, 0) > end:
            error = LogTruncatedError(topics.STATE, partition, vector[self.region], end)
            await self.stop(partition, error)
            raise error
        touched = merge_bucket(holding.state, bucket, entities, vector)
        self.progress.happened()
        if touched:
            for watcher in self.watchers:
                watcher(touched)

    async def watch_logs(self) -> None:
        """Stop every partition whose topics are not what they were, and name those that are new.

        Raises:
            LogError: Kafka did not say.
        """
        before = {p: dict(self._holdings[p].positions) for p in self.held}
        ids = await self._log.topic_ids(FOLDED)
        ends = {topic: await self._log.end_offsets(topic) for topic in FOLDED}
        for partition, at in before.items():
            holding = self._holdings.get(partition)
            error = holding.trouble(ids, ends, at) if holding is not None else None
            if error is not None:
                await self.stop(partition, error)
        for holding in [self._holdings[partition] for partition in self.held]:
            try:
                await holding.check_applied()
            except LogTroubleError as trouble:
                await self._stop(holding, trouble)
        count = self.store.partition_count
        for topic, found in ends.items():
            for partition in range(count, len(found)):
                changed = PartitionCountChangedError(topic, partition, count, len(found))
                self.on_trouble(partition, changed)

    async def stop(self, partition: int, error: LogTroubleError) -> None:
        """Let nothing of a partition go on until an operator has decided."""
        await self._stop(self._holdings[partition], error)

    async def _stop(self, holding: OwnedPartition, error: LogTroubleError) -> None:
        await self._write_down(holding, error)
        self._lose(holding, error)

    async def snapshot(self) -> int:
        """Write what changed since the last snapshot; returns the number of records written."""
        written = 0
        for partition in sorted(self.held):
            written += await self.snapshot_partition(partition)
        return written

    async def snapshot_partition(self, partition: int, max_delay_s: float = 0.0) -> int:
        """Write what changed of one partition; see `OwnedPartition.snapshot`."""
        holding = self._holdings.get(partition)
        # A manifest must not cover a record whose dead letter could still be lost.
        if holding is None or holding.is_lost or self.letters.are_under_way(partition):
            return 0
        try:
            written = await holding.snapshot(
                lambda: self.letters.are_under_way(partition), max_delay_s
            )
            for topic, pause in [*holding.pauses.items()]:
                if holding.resume(topic):
                    await self._go_on(holding, topic, pause)
        except LogTroubleError as trouble:
            await self._stop(holding, trouble)
            return 0
        except RecordTooLargeError:
            raise  # the writer goes on, and what is dirty stays so
        except LogError as error:
            self._lose(holding, error)
            raise
        return written

    async def _go_on(self, holding: OwnedPartition, topic: str, pause: Pause) -> None:
        """Fold what came while a topic was paused."""
        try:
            end = (await self._log.end_offsets(topic, [holding.partition]))[holding.partition]
            await replay(self._log, holding, topic, end, self._fold)
        except asyncio.CancelledError:  # a link that took state ended: the next snapshot goes on
            holding.pauses.setdefault(topic, pause)
            raise

    def _writable(self, partition: int) -> OwnedPartition:
        holding = self._holdings.get(partition)
        if holding is None or not holding.is_restored or holding.is_lost:
            raise PartitionNotHeldError(f"partition {partition} is not, or no longer, held here")
        return holding

    async def _ready(self, topic: str, partition: int, record: LogRecord) -> OwnedPartition | None:
        """Return the holding when it can fold this record now."""
        holding = self._holdings.get(partition)
        if holding is None or not holding.is_restored:
            place = (topic, partition)
            self._left_out[place] = max(self._left_out.get(place, 0), record.offset + 1)
            return None
        if record.headers == UNREADABLE:
            await self._replay_to(holding, topic, record.offset + 1)
            return None
        is_resumed = False
        if topic in holding.pauses:
            await self._fold(holding, topic, record)
            is_resumed = holding.resume(topic)
            if not is_resumed:
                return None
        # Another node may have folded, and committed, what we never saw; or what we wanted is gone.
        gap = record.offset - holding.positions[topic]
        has_gap = gap > MARKER_OFFSETS or (gap > 0 and (is_resumed or topic in holding.unchecked))
        if has_gap and not await self._replay_to(holding, topic, record.offset):
            return None
        holding.unchecked.discard(topic)
        return holding if topic not in holding.pauses else None

    async def _replay_to(self, holding: OwnedPartition, topic: str, end: int) -> bool:
        """Fold what the consumer did not deliver; returns False if that stops the partition."""
        holding.unchecked.add(topic)  # should it fail, a gap of one offset is no marker
        try:
            await replay(self._log, holding, topic, end, self._fold)
        except LogTroubleError as error:
            await self._stop(holding, error)
            return False
        return True

    async def _fold_left_out(self, holding: OwnedPartition) -> None:
        """Fold what came during a restore; what comes now is folded at once, so there is an end."""
        for topic in FOLDED:
            end = self._left_out.get((topic, holding.partition), 0)
            if holding.positions[topic] < end:
                await replay(self._log, holding, topic, end, self._fold)

    async def _take_in_singly(
        self, holding: OwnedPartition, origin: str, part: RecordRange, records: list[NewRecord]
    ) -> None:
        """Append what our topic takes; bury what it does not."""
        kept = part.records[len(part.records) - len(records) :]
        for record, new in zip(kept, records, strict=True):
            try:
                await self._append(holding, [new])
            except RecordTooLargeError as error:
                place = Place(topics.STATE, part.partition, record.offset)
                await self.letters.write_dead_letter(origin, place, record, error)

    async def _append(self, holding: OwnedPartition, records: list[NewRecord]) -> None:
        try:
            await self._log.append(topics.REPLICA, holding.partition, records)
        except RecordTooLargeError:
            raise
        except LogError as error:  # links go on with the other partitions
            self._lose(holding, error)
            raise

    async def _write_down(self, holding: OwnedPartition, error: LogTroubleError) -> None:
        try:
            if not isinstance(error, LogStoppedError):
                await holding.note_trouble(error)
        except LogError as failure:  # whoever takes the partition next finds it out again
            log.warning("trouble.unwritten", partition=holding.partition, error=str(failure))

    def _lose(self, holding: OwnedPartition, error: DwcpError) -> None:
        """Write nothing more: what stands in the topics is known again when it is retaken."""
        if not holding.is_lost:
            holding.is_lost = True
            log.warning("partition.lost", partition=holding.partition, error=str(error))
            self.on_lost(holding.partition, error)
