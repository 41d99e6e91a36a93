"""Appends a partition's amendments to our log, exactly once.

A review depends on what the region had merged at that moment, so it must not be repeated. Each
transaction therefore also stores up to which offset the log has been reviewed, after the dead
letters of the refused changes are durable. A new owner reviews only what follows that offset.

A killed owner can leave changes unreviewed. Its successor orders them by append time, so for
concurrent writes its verdict can differ from what readers saw.

Reviews begin after the log's first *switch* record. What stands before it follows merge rules 1.
"""

import asyncio
import contextlib
import math
import weakref
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from connectors.errors import CorruptBatchError
from connectors.log import LogRecord, NewRecord
from connectors.timing import now_s
from schemas.amendments import SWITCH
from schemas.changes import StateChange
from schemas.errors import (
    ConflictError,
    DwcpError,
    LogUnavailableError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
)
from schemas.registry import encode_event, event_header
from schemas.safe_text import safe_text
from streams.state.crdt.entity import Entity
from streams.state.crdt.outcomes import Outcome, as_batch
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.appending.oversized import append_or_dead_letter
from streams.state.partitions.appending.previews import Previews
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.lifecycle import Lifecycle, Phase
from streams.state.records.conversion import original_offset
from streams.state.records.dead_letters import Place
from streams.state.records.previews import Reviewed, reviewed_end_of, reviewed_header
from streams.state.records.stretches import Stretch
from streams.state.rules.amending import Amending, Refusal
from streams.state.rules.steps import Draft
from streams.state.rules.unapplied import Amendment
from streams.state.snapshots.format import ReviewNote
from streams.state.snapshots.store import SnapshotStore
from streams.topics import REPLICA, STATE

UNWRITTEN_BYTES_MAX: Final = 1 << 20  # then applying waits for the transaction
REFUSALS_KEPT: Final = 10_000  # for the HTTP requests that wait for their changes
RECENT_NOTE_S: Final = 2.5  # see `note_progress`
OPEN_TRANSACTION_S: Final = 5.0  # that a recovery waits before it is tried again


class Amender:
    """Reviews the records of our log, and writes what that yields.

    Attributes:
        written_end: The offset after the last record that this owner has appended to our log.
        changes_end: The offset after the last stretch with changes that it has reviewed.
    """

    def __init__(
        self,
        context: PartitionContext,
        state: PartitionState,
        lifecycle: Lifecycle,
        snapshots: SnapshotStore,
    ) -> None:
        self._region = context.view.region
        self.amending = Amending(self._region, state, context.encryption)
        state.overlay = self.amending.overlay
        was_reviewed = partial(Amender._was_reviewed, weakref.proxy(self))  # as in `Overlay`
        self.previews = Previews(self._region, state, self.amending, was_reviewed)
        self._context = context
        self._state = state
        self._lifecycle = lifecycle
        self._snapshots = snapshots
        self._positions: Mapping[str, int] = {}
        self._reviewed_end = 0  # by earlier owners
        self.written_end = -1
        self.changes_end = 0
        self._inherited_end = 0  # the amendments of earlier owners stand before it
        self._writing_from: int | None = None  # the first change that the open transaction amends
        self._has_new_reviews = self._has_new_copies = False  # since the last note
        self._noted_s = -math.inf
        self._letters: list[tuple[LogRecord, Refusal]] = []
        self._letter_bytes = 0
        self._refusals: OrderedDict[tuple[int, int], ConflictError] = OrderedDict()
        self._lock = asyncio.Lock()
        self._writes: list[asyncio.Task[None]] = []
        self._failure: DwcpError | None = None

    @property
    def reviewed(self) -> Reviewed:
        """How far the verdicts on our log are durable."""
        end = self.amending.reviewed_end if self._writing_from is None else self._writing_from
        return Reviewed(end, max(self._inherited_end, self.written_end))

    async def load(self, positions: Mapping[str, int], end: int) -> None:
        """Find out what earlier owners have reviewed of a log that ends at `end`.

        Raises:
            LogError: Kafka failed, or a user's open transaction may hide amendments.
        """
        self._positions = positions
        self.previews.load(self._snapshots.previews)
        self._inherited_end = end
        note = self._snapshots.review_note
        if note is not None:
            self._reviewed_end = note.reviewed_end
        elif await self._has_verdicts(end):  # the snapshots are lost, and nobody can tell how far
            self._reviewed_end = end
        self.amending.unseen.uncopied = None if note is None else note.unseen
        if note is None or not note.has_unapplied:
            return
        partition = self._state.partition
        start = max(note.reviewed_end, positions[STATE])
        self._inherited_end = await self._decided_end()
        async for record in self._context.bulk.records(
            STATE, partition, start, self._inherited_end
        ):
            if (record.value or b"").startswith(event_header("Amendment")):
                self.amending.expect_stored(record.value or b"", record.offset)

    def apply(self, stretch: Stretch, is_late: Callable[[], bool]) -> Outcome:
        """As `PartitionState.apply_some`, for our log. It reviews what no earlier owner has."""
        region, records, entries = stretch
        first = records[0]  # a record with one of our headers is alone, and so is a switch
        if first.headers and first.offset >= self._state.vector.get(region, 0):
            self._snapshots.receipts.note(first)
        if region not in self._state.switches:
            return self._state.apply_some(region, entries, None, is_late)
        if reviewed_count := bisect_left(entries, (self._reviewed_end,)):
            return self._state.apply_some(region, entries[:reviewed_count], None, is_late)
        original = original_offset(first) if first.headers else None
        self.amending.original_offset = original
        self.amending.converted_ms = None if original is None else first.record_time_ms
        outcome = self._state.apply_some(region, entries, self.amending, is_late)
        if outcome.stamps:
            self._has_new_reviews = True
            self.changes_end = records[outcome.record_count - 1].offset + 1
        for refusal in self.amending.take_refusals():
            refusal.error.release_frames()
            record = records[bisect_left(entries, (refusal.version.offset,))]
            self._letters.append((record, refusal))
            self._letter_bytes += record.size_bytes
            self._snapshots.receipts.note_refusal(record, refusal.version[3], refusal.error)
            self._refusals[refusal.version[2:]] = refusal.error
            if len(self._refusals) > REFUSALS_KEPT:
                self._refusals.popitem(last=False)
        return outcome

    def note_merged(self, entities: list[Entity]) -> None:
        """Note that another region's changes were applied, which later reviews must see."""
        self._has_new_copies = True
        if self._lifecycle.phase is Phase.ACTIVE:
            self.amending.note_merged(entities)
            if self.amending.unwritten_bytes:
                self.start_write()

    def note_written(self, offsets: list[int]) -> None:
        """Note what a transaction of this owner has appended to our log."""
        if offsets:
            self.written_end = max(self.written_end, offsets[-1] + 1)

    def ends_with_marker(self, position: int, end: int) -> bool:
        """Tell whether only the marker of our last transaction stands between two offsets."""
        return (position, end) == (self.written_end, self.written_end + 1)

    def refusal(self, offset: int, change_index: int) -> ConflictError | None:
        """Return why a change that was applied lately has been refused, if it has."""
        return self._refusals.get((offset, change_index))

    async def write_soon(self) -> None:
        """Start a transaction if something is to be written; wait only if that is much."""
        unwritten_bytes = self.amending.unwritten_bytes + self._letter_bytes
        if unwritten_bytes > UNWRITTEN_BYTES_MAX:
            await self.flush()
        elif unwritten_bytes or self.amending.corrections.unwritten:
            self.start_write()

    def start_write(self) -> None:
        """Start a transaction, unless one is waiting behind the one that is under way."""
        if len(self._writes) <= 1 and self._lifecycle.phase is Phase.ACTIVE:
            self._start()

    async def switch(self) -> None:
        """Append a switch to a replayed log that has none, and leave a note for the next owner.

        It may stand behind an open transaction, and be applied only later. All that is appended
        from now on follows merge rules 2 nevertheless.
        """
        if self._region not in self._state.switches:
            await _finished(self._start([NewRecord(None, SWITCH)]))
        elif self._snapshots.review_note is None:
            self._has_new_reviews = True
            await self.flush()

    async def flush(self) -> None:
        """Return when the results of all reviews so far are durable.

        Raises:
            DwcpError: They may not be, and the partition is lost.
        """
        await _finished(self._start())

    async def amend(self) -> int:
        """Write the amendments of all that is applied, and return the offset after the last."""
        if self.amending.has_unapplied:
            await self.flush()
        return self.written_end

    async def append_drafts(self, drafts: Iterable[tuple[str, Draft]]) -> None:
        """Store amendments that no review has made, by entity id. Readers see them at once."""
        self._lifecycle.require_active()
        for entity_id, draft in drafts:
            self.amending.queue(entity_id, draft)
        await self.flush()

    def note_progress(self, *, may_wait: bool = False) -> None:
        """Start storing how far our log has been reviewed, if that has changed.

        The note keeps the order between our changes and copies, which a successor could only guess.
        With only one of the two there is no such order, so a recent note will do if it `may_wait`.
        """
        self.amending.forget_applied()
        has_order = self._has_new_reviews and self._has_new_copies
        can_wait = may_wait and now_s() < self._noted_s + RECENT_NOTE_S
        if has_order or self.amending.has_unapplied or not can_wait:
            self.start_write()

    async def store_verdicts(self) -> None:
        """As `flush`, but without a transaction of its own if those under way will do."""
        end = self._state.vector.get(self._region, 0)
        while self.reviewed.end < end:
            await _finished(self._writes[0] if self._writes else self._start())

    async def close(self) -> None:
        """Give up the writes that are under way."""
        for task in self._writes:
            task.cancel()
        await asyncio.gather(*self._writes, return_exceptions=True)

    def _was_reviewed(self, replica_offset: int) -> bool:
        note = self._snapshots.review_note
        is_replay = self._lifecycle.phase is Phase.RECOVERING
        return is_replay and note is not None and replica_offset < note.replica_offset

    def _start(self, records: list[NewRecord] | None = None) -> "asyncio.Task[None]":
        task = asyncio.ensure_future(self._write(records or []))
        self._writes.append(task)
        task.add_done_callback(self._on_written)
        return task

    def _on_written(self, task: "asyncio.Task[None]") -> None:
        self._writes.remove(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._lifecycle.lose(
                error if isinstance(error, DwcpError) else DwcpError(safe_text(error))
            )

    async def _write(self, first: list[NewRecord]) -> None:
        async with self._lock:
            if self._failure is not None:
                raise self._failure
            amendments, letters, self._letters = self.amending.take(), self._letters, []
            self._letter_bytes = 0
            self._writing_from = amendments[0].change_offset if amendments else None
            first += map(_correction_record, self.amending.corrections.take())
            self.amending.forget_applied()
            note = ReviewNote(
                max(self._reviewed_end, self._state.vector.get(self._region, 0)),
                self.amending.unseen.seen_replica_offset(self._positions[REPLICA]),
                self.amending.has_unapplied,
                self.amending.unseen.beyond,
            )
            stored = self._snapshots.review_note
            has_news = self._has_new_reviews or self._has_new_copies
            is_outdated = has_news or (
                stored
                and (stored.has_unapplied, stored.unseen) != (note.has_unapplied, note.unseen)
            )
            if not (first or amendments or letters or is_outdated):
                return
            self._has_new_reviews = self._has_new_copies = False
            self._noted_s = now_s()
            self._failure = LogUnavailableError("the last write of amendments has failed")
            if letters:  # together, because other regions wait for these verdicts
                await self._context.letters.write_all([self._letter(*one) for one in letters])
            if self._context.encryption is not None:
                await self._context.encryption.store()
            await self._append(first, amendments, note)
            self._failure = None
            self._writing_from = None
            self._context.view.progress.happened()

    async def _append(
        self, first: list[NewRecord], amendments: list[Amendment], note: ReviewNote
    ) -> None:
        async def append(outgoing: Sequence[tuple[Amendment, NewRecord]]) -> None:
            records = [record for _, record in outgoing]
            offsets = await self._snapshots.note_review(note, first + records)
            self.note_written(offsets)
            for (amendment, _), offset in zip(outgoing, offsets[len(first) :], strict=True):
                amendment.offset = offset

        async def write_letter(amendment: Amendment, error: RecordTooLargeError) -> None:
            # It has no place in the log. Indexes below -1 keep its letter apart from a change's.
            index = amendments.index(amendment)
            amendments.pop(index).offset = -1
            place = Place(STATE, self._state.partition, note.reviewed_end - 1, -2 - index)
            key, value, *_ = _record(amendment)
            lost = LogRecord(place.offset, self._state.heard_ms[self._region], key, value, ())
            await self._context.letters.write_dead_letter(self._region, place, lost, error)

        outgoing = [(amendment, _record(amendment)) for amendment in amendments]
        await append_or_dead_letter(outgoing, append, write_letter)

    def _letter(self, record: LogRecord, refusal: Refusal) -> tuple[Place, LogRecord, DwcpError]:
        change, version, error = refusal
        place = Place(STATE, self._state.partition, record.offset, version.change_index)
        alone = record._replace(value=as_batch(change["change_id"].rpartition("/")[0], change))
        return place, alone, error

    async def _has_verdicts(self, end: int) -> bool:
        """Tell whether an owner has reviewed our log. A switch alone may be another node's."""
        partition = self._state.partition
        records = self._context.bulk.records(STATE, partition, self._positions[STATE], end)
        try:
            async with contextlib.aclosing(records):
                async for record in records:
                    if reviewed_end_of(record) is not None:
                        return True
        except (CorruptBatchError, OffsetOutOfRangeError):  # the replay stops the partition
            return True
        return False

    async def _decided_end(self) -> int:
        """Return an offset below which all that earlier owners have committed can be read."""
        partition = self._state.partition
        try:
            async with asyncio.timeout(OPEN_TRANSACTION_S):
                return await self._context.log_ends.decided(partition)
        except TimeoutError as error:
            raise LogUnavailableError(
                f"an open transaction in {STATE}/{partition} hides what the previous owner has "
                "written: end it, or restart its producer"
            ) from error


async def _finished(write: "asyncio.Task[None]") -> None:
    """Wait for a write without cancelling it, which would leave its outcome unknown."""
    await asyncio.wait({write})
    if write.cancelled():
        raise LogUnavailableError("the partition was revoked while it wrote amendments")
    write.result()


def _correction_record(change: StateChange) -> NewRecord:
    return NewRecord(change["entity_id"].encode(), encode_event("StateChange", dict(change)))


def _record(amendment: Amendment) -> NewRecord:
    headers = reviewed_header(amendment.change_offset, amendment.undo)
    return NewRecord(amendment.entity_id.encode(), amendment.encode(), headers)
