"""Applies records to a partition's entities, once `applier` has put them in order.

Each record ends in one of three ways:

- Its changes are joined into their entities.
- It is invalid, wholly or in part. That part gets a dead letter, and the log goes on.
- It cannot be read yet, as when a newer release has written it. Its topic is then *paused*: no
  later record is applied, because other regions may have applied this one.

Records are applied in *runs*: consecutive records of one origin, of which only the first may need
Kafka before it is applied. So a run needs no `await` in between, and its bookkeeping is done once.
Within it, the usual records stay together as well: see `records.stretches`.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import Final, NamedTuple, TypeVar

import structlog

from connectors.log import LogRecord
from schemas.errors import (
    EventError,
    LogError,
    NewerSchemaError,
    RecordTooLargeError,
    UnknownSchemaError,
    WrongPartitionError,
)
from schemas.input_forms import form_of
from schemas.state_records import MARK
from schemas.time_marks import mark_kind_in
from streams import topics
from streams.state.crdt.outcomes import Outcome, Position, Rejected
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.superseded import SupersededChange
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.appending.appender import ReplicaAppender
from streams.state.partitions.appending.converter import Converter
from streams.state.partitions.appending.detour import Detour
from streams.state.partitions.applying.hidden_records import HiddenRecords
from streams.state.partitions.applying.owed_letters import OwedLetters
from streams.state.partitions.applying.witness import Witness
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.lifecycle import Lifecycle, Phase
from streams.state.partitions.staleness import ages_ms
from streams.state.records.conversion import kind_at_origin
from streams.state.records.dead_letters import Letter, Place
from streams.state.records.pauses import Pause
from streams.state.records.previews import PREVIEW_OFFSET
from streams.state.records.replication import Origin, read_origin
from streams.state.records.stretches import Stretch, copy_stretches, own_stretches
from streams.state.snapshots.store import SnapshotStore
from streams.topics import APPLIED, REPLICA, STATE
from transport.aio.time_slices import SLICE_MAX_S

log = structlog.get_logger(__name__)

_OFFSET: Final = itemgetter(0)  # of an entry
_Applied = tuple[Stretch, Outcome]
_T = TypeVar("_T")


class RunCollaborators(NamedTuple):
    """The parts of a partition that a run may call on.

    Attributes:
        snapshots: Keep a checksum of what is applied, for the next manifest.
        replicas: Appends other regions' records, and must know which are stored already.
        converter: Rewrites a record of our log that only some nodes can read, such as JSON.
        amender: Reviews the changes of our log.
        detour: Takes a change that was produced to the wrong partition to the right one.
    """

    snapshots: SnapshotStore
    replicas: ReplicaAppender
    converter: Converter
    amender: Amender
    detour: Detour


class RunApplier:
    """The run applier applies each record, sets it aside, or pauses its topic.

    An invalid record does not end its run. For example, of the offsets 4 to 9 the records at 6 and
    8 are invalid. The position goes to 10, and the caller then writes both `letters` together.

    Attributes:
        positions: The next offset to apply, by topic.
        pauses: The topics of which nothing is applied now, and why.
        hidden: The records of our log that are appended, but cannot be reviewed yet.
        letters: The dead letters of applied records, until they are durable.
        witness: Collects what the reviews of rerouted changes need.
    """

    def __init__(
        self,
        context: PartitionContext,
        state: PartitionState,
        lifecycle: Lifecycle,
        parts: RunCollaborators,
    ) -> None:
        self.positions = dict.fromkeys(APPLIED, 0)
        self.pauses: dict[str, Pause] = {}
        self.hidden = HiddenRecords(state, parts.amender, self.positions)
        self.letters = OwedLetters(context.letters)
        self._context = context
        self._region = context.view.region
        self._state = state
        self._partition = state.partition
        self._lifecycle = lifecycle
        self._snapshots = parts.snapshots
        self._replicas = parts.replicas
        self._converter = parts.converter
        self._amender = parts.amender
        self._detour = parts.detour
        self.witness = Witness(context, state, parts.amender.amending.recent, self.positions)

    async def apply_own(self, records: Sequence[LogRecord], start: int) -> int:
        """Apply a run of our log from an index on, and return how many records it has taken."""
        first = records[start]
        origin = Origin(self._region, self._partition, first.offset)
        if pause := self.pauses.get(STATE):
            pause.look_at(origin, first)
            return 1
        is_new = first.offset >= self._state.vector.get(self._region, 0)
        if is_new and _needs_conversion(first):
            pause = await self._convert(origin, first)
            if pause is not None:
                self._pause(STATE, pause)
                return 1
        if first.size_bytes > topics.SHIPPED_BYTES_MAX:
            self._refuse_too_large(first)
            return 1
        if is_new and first.headers:
            await self.witness.prepare(first)
        end_s = time.monotonic() + SLICE_MAX_S
        run = own_stretches(self._region, records, start, self._is_ordinary)
        count = self._apply(STATE, run, end_s)
        self.hidden.note_applied()
        await self._end_run(end_s)
        return count

    async def apply_copies(self, records: Sequence[LogRecord], start: int) -> int:
        """As `apply_own`, for the replica topic.

        A copy's headers name its origin, and its offset in that region's log.
        """
        first = records[start]
        pause = self.pauses.get(REPLICA)
        try:
            origin = read_origin(first.headers)
        except EventError as error:
            if pause is None:
                self._refuse_stray(first, error)
            return 1
        if pause is not None:
            pause.look_at(origin, first)
            self._note_unapplied(origin, first)
            return 1
        end_s = time.monotonic() + SLICE_MAX_S
        count = self._apply(REPLICA, copy_stretches(origin, records, start), end_s)
        await self._end_run(end_s)
        return count

    async def _end_run(self, end_s: float) -> None:
        is_late = time.monotonic() >= end_s  # a refused patch takes as long as 30 puts
        await self._amender.write_soon()  # also a copy can call for an amendment of ours
        if is_late:
            await self._context.bulk.slices.wait()

    def _apply(self, topic: str, run: Iterator[Stretch], end_s: float) -> int:
        """Apply records until one pauses the topic or the time is up, and return their number."""

        def is_late() -> bool:
            return time.monotonic() >= end_s

        applied: list[_Applied] = []
        stretch = next(run, None)
        while stretch is not None:
            try:
                outcome = self._apply_some(topic, stretch, is_late)
            except UnknownSchemaError:
                count = self._note_applied(topic, applied)
                self._pause_at_newer_schema(topic, stretch)
                return count + 1
            done, rest = stretch.split(outcome.record_count)
            self._settle_last(topic, done, outcome)
            applied.append((done, outcome))
            stretch = None if is_late() else rest or next(run, None)
        return self._note_applied(topic, applied)

    def _apply_some(self, topic: str, stretch: Stretch, is_late: Callable[[], bool]) -> Outcome:
        """Call `PartitionState.apply_some`, and keep the overlay of amendments in step."""
        if self.witness.is_watching:
            stretch, _ = stretch.split(1)
            self.witness.note(stretch.records[0], stretch.position(0))
        apply = self._amender.apply if topic == STATE else self._amender.previews.apply
        return apply(stretch, is_late)

    def _settle_last(self, topic: str, stretch: Stretch, outcome: Outcome) -> None:
        """Do what is rarely needed. A record that needs it ends a call of `apply_some`."""
        record = stretch.records[-1]
        if outcome.superseded:
            self._count_superseded(stretch.position(-1), outcome.superseded)
        if outcome.rejected:
            self._set_aside(topic, stretch.region, record, outcome)
        if record.value == MARK and not outcome.is_duplicate:
            kind = kind_at_origin(record) if topic == STATE else mark_kind_in(record.headers)
            self._state.expiry.note_mark(stretch.region, record.record_time_ms, kind)

    def _is_ordinary(self, record: LogRecord) -> bool:
        """Tell whether a record of our log can be applied without asking Kafka first."""
        if record.size_bytes > topics.SHIPPED_BYTES_MAX or form_of(record.value, record.headers):
            return False
        return not record.headers or self.witness.is_prepared(record)

    async def _convert(self, origin: Origin, record: LogRecord) -> Pause | None:
        """Have a record's converted change appended to our log, or return what that waits for.

        The record itself then changes nothing. Its change takes effect when the log gets there.
        """
        try:
            pause = await self._converter.settle(record)
        except LogError as error:
            if self._lifecycle.phase is Phase.RECOVERING:
                raise
            self._lifecycle.lose(error)  # only the next writer can tell what was appended
            return Pause(origin, error)
        self.hidden.note_original(record.offset, self._converter.converted_end)
        return pause

    def _pause_at_newer_schema(self, topic: str, stretch: Stretch) -> None:
        origin = Origin(stretch.region, self._partition, stretch.position(0).offset)
        self._pause(topic, Pause(origin, NewerSchemaError(*origin)))
        if topic == REPLICA:
            self._note_unapplied(origin, stretch.records[0])

    def _pause(self, topic: str, pause: Pause) -> None:
        self.pauses[topic] = pause
        log.warning("partition.paused", partition=self._partition, text=str(pause.error))

    def _note_unapplied(self, origin: Origin, copy: LogRecord) -> None:
        """Note a copy that waits in the replica topic, so that no link asks for it again."""
        self._snapshots.last_records.note(origin.region, origin.offset, copy.record_time_ms)
        self._replicas.note_stored(origin)

    def _refuse_too_large(self, record: LogRecord) -> None:
        """Set aside a record of our log that no other region could get."""
        error = RecordTooLargeError(
            f"a record of {record.size_bytes:,} bytes: links carry "
            f"{topics.SHIPPED_BYTES_MAX:,} at most, split the document"
        )
        if self._state.reject(self._region, record.offset):
            place = Place(STATE, self._partition, record.offset)
            self.letters.add(Letter(self._region, place, record, error))
        self._advance(STATE, [record])

    def _refuse_stray(self, record: LogRecord, error: EventError) -> None:
        """Set aside a record in the replica topic that names no origin."""
        if record.offset >= self.positions[REPLICA]:  # else it has its letter
            place = Place(REPLICA, self._partition, record.offset)
            self.letters.add(Letter("", place, record, error))
        self._advance(REPLICA, [record])

    def _set_aside(self, topic: str, region: str, record: LogRecord, outcome: Outcome) -> None:
        """Owe the dead letters of a record's rejected parts.

        A change in the wrong partition needs none, because its origin reroutes it.
        """
        invalid = [rejected for rejected in outcome.rejected if not _is_misplaced(rejected)]
        if topic == STATE:
            if len(invalid) < len(outcome.rejected):
                self._detour.take(record)
            if record.headers and _needs_conversion(record):
                return  # the converter has settled it; only its headers say that it is an original
            self.letters.want(outcome.wanted)  # a patch has named a document that we do not have
        for change_index, error, event in invalid:
            place = Place(topic, self._partition, record.offset, change_index)
            rejected = record if event is None else record._replace(value=event)
            self.letters.add(Letter(region, place, rejected, error))

    def _note_applied(self, topic: str, applied: Sequence[_Applied]) -> int:
        """Do the bookkeeping for a run, move the position past it, and count its records."""
        # A preview has a place in the replica topic, but is no record of its origin's log.
        if of_log := [done for done in applied if done[0].entries[0][0] != PREVIEW_OFFSET]:
            self._note_outcomes(topic, of_log)
        if records := _joined(stretch.records for stretch, _ in applied):
            self._advance(topic, records)
        return len(records)

    def _note_outcomes(self, topic: str, applied: Sequence[_Applied]) -> None:
        region = applied[0][0].region
        touched = _joined(outcome.touched for _, outcome in applied)
        if topic == REPLICA:
            offset, time_ms, *_ = max((stretch.entries[-1] for stretch, _ in applied), key=_OFFSET)
            self._snapshots.last_records.note(region, offset, time_ms)
            if touched:
                self._amender.note_merged(touched)
        # A recovery repeats what an earlier owner has counted, and has no readers yet.
        if self._lifecycle.phase is not Phase.RECOVERING:
            self._report(region, applied)
            self._context.view.notify(touched)

    def _report(self, region: str, applied: Sequence[_Applied]) -> None:
        """Count records for the node's status, and show the new ones to those who watch."""
        context = self._context
        if count := sum(outcome.record_count for _, outcome in applied if outcome.is_duplicate):
            context.duplicates[region] += count
        new = _joined(stretch.records for stretch, outcome in applied if not outcome.is_duplicate)
        if not new:
            return
        context.view.staleness.hear(self._partition, region, new[-1].record_time_ms)
        for watcher in context.view.record_watchers:
            for record in new:
                watcher(region, record)
        stamps = _joined(outcome.stamps for _, outcome in applied)
        context.changes[region] += len(stamps)
        if region != self._region:
            context.visible_ms.observe(ages_ms(stamps))

    def _count_superseded(self, position: Position, losers: Sequence[SupersededChange]) -> None:
        """Count the changes of a record that have lost, before later records change the overlay.

        A change whose origin had seen the newer write wins all the same: its amendment writes it
        again above that. A refused change has a dead letter instead.
        """
        if self._lifecycle.phase is Phase.RECOVERING:  # an earlier owner may have counted them
            return
        overlay = self._amender.amending.overlay
        for entity_id, winning_stamp in losers:
            amendments = overlay.amendments_of_record(position.region, position.offset, entity_id)
            is_overruled = any(
                amendment.draft.stamp > winning_stamp or amendment.undo is not None
                for amendment in amendments
            )
            if not is_overruled:
                self._context.superseded[position.region] += 1

    def _advance(self, topic: str, records: Sequence[LogRecord]) -> None:
        self._snapshots.note_applied(topic, records)
        # Records come again after a rebalance, so the position must not go back.
        self.positions[topic] = max(self.positions[topic], records[-1].offset + 1)
        self._context.view.progress.happened()


def _joined(parts: Iterable[Iterable[_T]]) -> list[_T]:
    return [*chain.from_iterable(parts)]


def _needs_conversion(record: LogRecord) -> bool:
    return bool(form_of(record.value, record.headers))


def _is_misplaced(rejected: Rejected) -> bool:
    """Tell whether a change belongs to another partition. An amendment has no `event` to send."""
    return isinstance(rejected.error, WrongPartitionError) and rejected.event is not None
