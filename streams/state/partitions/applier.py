"""Applies the records of `dwcp.state` and `dwcp.replica.state` to one partition, in log order.

Records are applied in runs: consecutive records of one origin, of which only the first may need
Kafka before it is applied, and only the last afterwards. All bookkeeping is done once for a run.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, takewhile
from typing import Final

import structlog

from connectors.errors import CorruptBatchError
from connectors.log import LogRecord
from connectors.records import batches_until, records_until
from schemas.clocks import stamp_wall_ms
from schemas.errors import (
    EventError,
    LogError,
    NewerSchemaError,
    RecordTooLargeError,
    UnknownSchemaError,
    WrongPartitionError,
)
from schemas.input_forms import form_of
from schemas.log_trouble import CorruptLogError, RetentionOverrunError
from schemas.state_records import MARK
from schemas.time_marks import mark_kind_in
from streams import topics
from streams.state.crdt.outcomes import Outcome, Position
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.amender import Amender
from streams.state.partitions.appender import ReplicaAppender
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.converter import Converter
from streams.state.partitions.detour import Detour
from streams.state.partitions.hidden_records import HiddenRecords
from streams.state.partitions.lifecycle import Lifecycle, Phase
from streams.state.records.conversion import kind_at_origin
from streams.state.records.dead_letters import Place
from streams.state.records.pauses import Pause
from streams.state.records.previews import PREVIEW_OFFSET
from streams.state.records.replication import Origin, read_origin, with_origin_offsets
from streams.state.snapshots.store import SnapshotStore
from streams.topics import APPLIED, REPLICA, STATE, UNREADABLE

log = structlog.get_logger(__name__)

# A transaction's marker takes one offset. More may be aborted records, or records that are gone.
MARKER_OFFSETS: Final = 1
CONSUMER_S: Final = 0.05

_new_tuple: Final = tuple.__new__  # in half the time of a named tuple's own constructor
_Placed = tuple[LogRecord, int]  # with its offset in its origin's log
_Applied = tuple[LogRecord, int, Outcome]


class RecordApplier:
    """Applies each record, writes its dead letter, or pauses its topic.

    Attributes:
        positions: The next offset to apply, by topic.
        pauses: The topics of which nothing is applied now, and why.
        hidden: The records of our log that are appended, but cannot be reviewed yet.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - the parts of one partition
        self,
        context: PartitionContext,
        state: PartitionState,
        lifecycle: Lifecycle,
        snapshots: SnapshotStore,
        appender: ReplicaAppender,
        converter: Converter,
        amender: Amender,
        detour: Detour,
    ) -> None:
        self.positions = dict.fromkeys(APPLIED, 0)
        self.pauses: dict[str, Pause] = {}
        self.hidden = HiddenRecords(state, amender, self.positions)
        self._context = context
        self._region = context.view.region
        self._state = state
        state.expiry.region = self._region
        self._partition = state.partition
        self._lifecycle = lifecycle
        self._snapshots = snapshots
        self._appender = appender
        self._converter = converter
        self._amender = amender
        self._detour = detour
        self._previews = amender.previews
        self._catch_up_step: asyncio.Event | None = None  # set when it ends
        self._caught_up_end = 0  # of our log; the consumer may still deliver what is before it
        self._replica_start = 0
        self._unchecked: set[str] = set()  # topics in which even a gap of one offset is replayed

    def seek(self, replica_offset: int) -> None:
        """Start from a snapshot that has just been loaded."""
        self.positions[STATE] = self._state.vector.get(self._region, 0)
        self.positions[REPLICA] = self._replica_start = replica_offset

    def expect_gaps(self) -> None:
        """Do not assume that the next gap in each topic is a transaction's marker."""
        self._unchecked.update(APPLIED)

    def has_pending_writes(self) -> bool:
        """Tell whether an applied record still owes Kafka a write; no snapshot may cover it yet."""
        return self._context.letters.are_under_way(self._partition) or self._detour.needs_survey

    async def apply(
        self, topic: str, records: Sequence[LogRecord], fetched_s: float, gap_from: int | None
    ) -> None:
        """Apply a batch from the consumer, and replay what the consumer skipped.

        `fetched_s` is a moment of `time.monotonic` at which the records were in the topic.
        With `gap_from`, the consumer knows that these are all committed records from there on.
        """
        index = 0
        while index < len(records) and self._lifecycle.phase is not Phase.CLOSED:
            record = records[index]
            # The consumer group may be at records that `dwcp topics accept` has passed over.
            is_passed_over = topic == REPLICA and record.offset < self._replica_start
            replayed_end = min(self._caught_up_end, self.positions[STATE]) if topic == STATE else 0
            if gap_from is not None and index:
                gap_from = records[index - 1].offset + 1
            is_due = record.offset >= replayed_end and await self._fill_gap(topic, record, gap_from)
            if is_due and not is_passed_over:
                index += await self._apply_next(topic, records, index, fetched_s)
            else:
                index += 1

    async def replay(self, topic: str, end: int) -> int:
        """Apply the log from our position up to `end`, and return the number of records.

        Raises:
            RetentionOverrunError: The log begins after our position.
            CorruptLogError: A batch is damaged; all before it was applied.
        """
        log_, partition, position = self._context.log, self._partition, self.positions[topic]
        start = (await log_.start_offsets(topic, [partition]))[partition]
        if position < start:
            raise RetentionOverrunError(topic, partition, position, start)
        count, began_s = 0, time.monotonic()
        try:
            async for _, batch in batches_until(
                log_, topic, {partition: position}, {partition: end}
            ):
                await self._apply_batch(topic, batch, began_s)
                count += len(batch)
        except CorruptBatchError as error:
            raise CorruptLogError(topic, partition, error.args[0]) from error
        if self._resume(topic):  # the operator's decision was further on in the log
            return count + await self.replay(topic, end)
        if topic not in self.pauses:
            self.positions[topic] = max(self.positions[topic], end)
        return count

    async def replay_by_time(self, ends: Mapping[str, int]) -> int:
        """Replay our log, each record after the other regions' earlier ones; return the count."""
        count = 0
        own, replicated = (
            records_until(
                self._context.log,
                topic,
                {self._partition: self.positions[topic]},
                {self._partition: ends[topic]},
            )
            for topic in APPLIED
        )
        with contextlib.suppress(CorruptBatchError):  # `replay` reports it
            async with contextlib.aclosing(own), contextlib.aclosing(replicated):
                upcoming = await anext(replicated, None)
                async for _, record in own:
                    while upcoming and upcoming[1].record_time_ms <= record.record_time_ms:
                        await self._apply_batch(REPLICA, (upcoming[1],))
                        upcoming, count = await anext(replicated, None), count + 1
                    await self._apply_batch(STATE, (record,))
                    count += 1
        return count

    def has_reached(self, end: int) -> bool:
        """Tell whether our log is known to have no unapplied record before an offset."""
        position = self.positions[STATE]
        return position >= end or self._amender.ends_with_marker(position, end)

    async def catch_up(self, end: int) -> None:
        """Return when our log is applied up to an offset, or paused."""
        while not self.has_reached(end) and STATE not in self.pauses:
            # Not a lock, which lets only one of a crowd through in each turn of the event loop.
            if self._catch_up_step is not None:
                await self._catch_up_step.wait()
                continue
            self._catch_up_step = step = asyncio.Event()
            try:
                if not await self._is_consumed():  # it is stalled, or only markers are left
                    self._caught_up_end = end
                    await self.replay(STATE, end)
            finally:
                self._catch_up_step = None
                step.set()

    async def resume_paused(self) -> None:
        """Replay each paused topic that can go on now."""
        for topic, pause in [*self.pauses.items()]:
            if self._resume(topic):
                try:
                    ends = await self._context.log.end_offsets(topic, [self._partition])
                    await self.replay(topic, ends[self._partition])
                except asyncio.CancelledError:  # a transfer's link ended: the next call goes on
                    self.pauses.setdefault(topic, pause)
                    raise

    async def _is_consumed(self) -> bool:
        """Wait briefly for the consumer's next record of our log; a replay costs more."""
        position, progress = self.positions[STATE], self._context.view.progress
        return await progress.until(lambda: self.positions[STATE] > position, CONSUMER_S)

    async def _fill_gap(self, topic: str, record: LogRecord, gap_from: int | None) -> bool:
        """Replay the gap before a delivered record; tell whether the record can be applied."""
        if record.headers == UNREADABLE:
            self._unchecked.add(topic)
            await self.replay(topic, record.offset + 1)
            return False
        was_paused = topic in self.pauses
        if was_paused:
            await self._apply_batch(topic, (record,))
            if not self._resume(topic):
                return False
        # Another node may have applied and committed what we never saw, or retention deleted it.
        is_empty = gap_from is not None and gap_from <= self.positions[topic]
        gap = 0 if is_empty else record.offset - self.positions[topic]
        is_doubtful = was_paused or topic in self._unchecked or gap_from is not None
        if gap > MARKER_OFFSETS or (gap > 0 and is_doubtful):
            self._unchecked.add(topic)  # in case the replay fails
            await self.replay(topic, record.offset)
        self._unchecked.discard(topic)
        return topic not in self.pauses

    async def _apply_batch(
        self, topic: str, records: Sequence[LogRecord], fetched_s: float = math.inf
    ) -> None:
        index = 0
        while index < len(records):
            index += await self._apply_next(topic, records, index, fetched_s)

    async def _apply_next(
        self, topic: str, records: Sequence[LogRecord], start: int, fetched_s: float
    ) -> int:
        """Apply a run, or show its first record to the pause; return how many were handled."""
        if topic == STATE:
            return await self._apply_own(_consecutive(records, start))
        return await self._apply_replicated(_consecutive(records, start), fetched_s)

    async def _apply_own(self, records: Iterator[LogRecord]) -> int:
        first = next(records)
        origin = Origin(self._region, self._partition, first.offset)
        if pause := self.pauses.get(STATE):
            pause.look_at(origin, first)
            return 1
        is_new = first.offset >= self._state.vector.get(self._region, 0)
        if (
            is_new
            and form_of(first.value, first.headers)
            and (pause := await self._convert(origin, first))
        ):
            self._pause(STATE, pause)
            return 1
        if first.size_bytes > topics.SHIPPED_BYTES_MAX:
            await self._refuse_too_large(first)
            return 1
        run = chain((first,), takewhile(_is_ordinary, records))
        count = await self._apply_run(STATE, self._region, ((r, r.offset) for r in run))
        self.hidden.note_applied()
        await self._amender.write_soon()
        return count

    async def _refuse_too_large(self, record: LogRecord) -> None:
        error = RecordTooLargeError(
            f"a record of {record.size_bytes:,} bytes: links carry "
            f"{topics.SHIPPED_BYTES_MAX:,} at most, split the document"
        )
        if self._state.reject(self._region, record.offset):
            place = Place(STATE, self._partition, record.offset)
            await self._context.letters.write_dead_letter(self._region, place, record, error)
        self._advance(STATE, [record])

    async def _apply_own_first(self, fetched_s: float) -> None:
        """Review our changes before the other regions' later ones, which they had not seen."""
        self._unchecked.add(REPLICA)  # in case this is cancelled
        log_ends = self._context.log_ends
        try:
            end = await log_ends.high_watermark_after(self._partition, fetched_s)
            if not self.has_reached(end):
                await self.catch_up(await log_ends.after(self._partition, fetched_s))
            self.hidden.note_high_watermark(end)
        except LogError as error:  # our log has no leader, so it takes no changes either
            log.warning("partition.unordered", partition=self._partition, error=str(error))
        self._unchecked.discard(REPLICA)

    async def _apply_replicated(self, records: Iterator[LogRecord], fetched_s: float) -> int:
        first = next(records)
        if self._amender.is_on and self._lifecycle.phase is Phase.ACTIVE:
            if first.value == MARK:  # changes no entity, so an idle node need not ask Kafka
                records = takewhile(lambda copy: copy.value == MARK, records)
            else:
                await self._apply_own_first(fetched_s)
        pause = self.pauses.get(REPLICA)
        try:
            origin = read_origin(first.headers)
        except EventError as error:
            if not pause:
                if first.offset >= self.positions[REPLICA]:  # else it has its letter
                    place = Place(REPLICA, self._partition, first.offset)
                    await self._context.letters.write_dead_letter("", place, first, error)
                self._advance(REPLICA, [first])
            return 1
        if pause:
            pause.look_at(origin, first)
            self._note_unapplied(origin, first)
            return 1
        run = chain([(first, origin.offset)], with_origin_offsets(records, origin))
        count = await self._apply_run(REPLICA, origin.region, run)
        await self._amender.write_soon()
        return count

    async def _apply_run(self, topic: str, region: str, run: Iterable[_Placed]) -> int:
        """Apply records up to one that is rejected or pauses the topic, and return their number."""
        applied: list[_Applied] = []
        is_own = topic == STATE
        apply = self._amender.apply if is_own else self._previews.apply
        for record, offset in run:
            copy = None if is_own else record.offset
            position = _new_tuple(Position, (region, offset, record.record_time_ms, copy))
            try:
                outcome = apply(record, position)
            except UnknownSchemaError:
                origin = Origin(region, self._partition, offset)
                self._note_run(topic, region, applied)
                self._pause(topic, Pause(origin, NewerSchemaError(*origin)))
                if not is_own:
                    self._note_unapplied(origin, record)
                return len(applied) + 1
            if outcome.rejected:
                self._leave_misplaced(record, outcome, is_own=is_own)
            if outcome.rejected:
                self._note_run(topic, region, applied)
                await self._write_dead_letters(topic, region, record, outcome)
                self._note_run(topic, region, [(record, offset, outcome)])
                return len(applied) + 1
            if record.value == MARK and not outcome.is_duplicate:
                kind = kind_at_origin(record) if is_own else mark_kind_in(record.headers)
                self._state.expiry.note_mark(region, record.record_time_ms, kind)
            applied.append((record, offset, outcome))
        self._note_run(topic, region, applied)
        return len(applied)

    def _leave_misplaced(self, record: LogRecord, outcome: Outcome, *, is_own: bool) -> None:
        """Take the changes that need no dead letter out of `rejected`: their origin has them."""
        others = [
            rejected
            for rejected in outcome.rejected
            if not isinstance(rejected.error, WrongPartitionError) or rejected.event is None
        ]
        has_misplaced = len(others) < len(outcome.rejected)
        if has_misplaced and (not is_own or self._detour.take(record)):
            outcome.rejected[:] = others

    def _note_unapplied(self, origin: Origin, copy: LogRecord) -> None:
        self._snapshots.last_records.note(origin.region, origin.offset, copy.record_time_ms)
        self._appender.note_stored(origin)

    def _note_run(self, topic: str, region: str, applied: Sequence[_Applied]) -> None:
        if not applied:
            return
        if originals := [one for one in applied if one[1] != PREVIEW_OFFSET]:
            self._note_outcomes(topic, region, originals)
        self._advance(topic, [record for record, _, _ in applied])

    def _note_outcomes(self, topic: str, region: str, applied: Sequence[_Applied]) -> None:
        records, offsets, outcomes = zip(*applied, strict=True)
        touched = [entity for outcome in outcomes for entity in outcome.touched]
        if topic == REPLICA:
            newest = records[offsets.index(max(offsets))]
            self._snapshots.last_records.note(region, max(offsets), newest.record_time_ms)
            if touched:
                self._amender.note_merged(touched)
        if self._lifecycle.phase is not Phase.RECOVERING:
            self._report(region, records, outcomes)
            self._context.view.notify(touched)

    def _advance(self, topic: str, records: Sequence[LogRecord]) -> None:
        self._snapshots.note_applied(topic, records)
        # Records come again after a rebalance, so the position must not go back.
        self.positions[topic] = max(self.positions[topic], records[-1].offset + 1)
        self._context.view.progress.happened()

    async def _convert(self, origin: Origin, record: LogRecord) -> Pause | None:
        try:
            pause = await self._converter.settle(record)
        except asyncio.CancelledError:
            self._unchecked.add(STATE)  # else the gap would pass for a marker
            raise
        except LogError as error:
            if self._lifecycle.phase is Phase.RECOVERING:
                raise
            self._lifecycle.lose(error)  # only the next writer can tell what was appended
            return Pause(origin, error)
        self.hidden.note_original(record.offset, self._converter.converted_end)
        return pause

    async def _write_dead_letters(
        self, topic: str, region: str, record: LogRecord, outcome: Outcome
    ) -> None:
        if topic == STATE and form_of(record.value, record.headers):
            return  # the converter has settled it; only its headers say that it is an original
        for change_index, error, event in outcome.rejected:
            place = Place(topic, self._partition, record.offset, change_index)
            rejected = record if event is None else record._replace(value=event)
            await self._context.letters.write_dead_letter(region, place, rejected, error)
        if outcome.wanted and topic == STATE:
            await self._context.letters.ask(outcome.wanted)

    def _report(
        self, region: str, records: Sequence[LogRecord], outcomes: Sequence[Outcome]
    ) -> None:
        context = self._context
        new = [r for r, outcome in zip(records, outcomes, strict=True) if not outcome.is_duplicate]
        if len(new) < len(records):
            context.duplicates[region] += len(records) - len(new)
        if not new:
            return
        context.view.staleness.hear(self._partition, region, new[-1].record_time_ms)
        for watcher in context.view.record_watchers:
            for record in new:
                watcher(region, record)
        stamps = [stamp for outcome in outcomes for stamp in outcome.stamps]
        context.changes[region] += len(stamps)
        if region != self._region:
            now_ms = time.time_ns() / 1_000_000
            context.visible_ms.observe([now_ms - stamp_wall_ms(stamp) for stamp in stamps])

    def _pause(self, topic: str, pause: Pause) -> None:
        self.pauses[topic] = pause
        log.warning("partition.paused", partition=self._partition, text=str(pause.error))

    def _resume(self, topic: str) -> bool:
        """End a pause if an operator skipped the record, or a state transfer has covered it."""
        pause = self.pauses.get(topic)
        if pause is None:
            return False
        region, _, offset = pause.origin
        if pause.is_decided:
            self._state.skipped.add((region, offset))
        elif self._state.vector.get(region, 0) <= offset:
            return False
        del self.pauses[topic]
        return True


def _consecutive(records: Sequence[LogRecord], start: int) -> Iterator[LogRecord]:
    """Yield the records from an index on, up to the next that may follow a hole."""
    previous = records[start]
    yield previous
    for index in range(start + 1, len(records)):
        record = records[index]
        gap = record.offset - previous.offset - 1
        if not 0 <= gap <= MARKER_OFFSETS or record.headers == UNREADABLE:
            return
        yield (previous := record)


def _is_ordinary(record: LogRecord) -> bool:
    """Tell whether a record of our log can be applied without asking Kafka first."""
    return record.size_bytes <= topics.SHIPPED_BYTES_MAX and not form_of(
        record.value, record.headers
    )
