"""Appends the misplaced changes of one partition of `dwcp.state` to their own, exactly once.

The applier only reports where it has met such changes. A task then reads that part of the log
again, so a backlog needs no memory, and a partition without misplaced changes costs nothing.

1. The copies are committed together with a `DetourNote`, by a partition's fenced writer. Otherwise
   a crash or a zombie doubles them. `Detour._commit`
2. No snapshot covers a misplaced change that the stored note leaves out. Otherwise the next owner
   never meets it. `Detour.store_backlog`
3. A change that has a dead letter is not rerouted, and a copy names its source as a replay does.
   Otherwise a replay doubles it. `lettered_changes`, `RESENT_HEADER`
4. Without a snapshot, the copies themselves tell how far earlier owners got. `Detour._survey`
"""

import asyncio
import contextlib
import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final

from connectors.log import Append, LogRecord, NewRecord
from connectors.records import records_until
from connectors.retries import Retries
from connectors.timing import wait_for_event
from schemas.changes import StateChange, is_withheld
from schemas.errors import (
    DwcpError,
    EventError,
    LogError,
    RecordTooLargeError,
    SchemaRegistryError,
)
from schemas.log_trouble import RetentionOverrunError
from schemas.partitioning import partition_of
from schemas.safe_text import safe_text
from streams.state.crdt.outcomes import as_batch, changes_of
from streams.state.partitions.appending.detour_history import SeenEnds, lettered_changes, resent_end
from streams.state.partitions.appending.oversized import append_or_dead_letter
from streams.state.partitions.core import PartitionCore
from streams.state.partitions.lifecycle import Phase
from streams.state.records.dead_letters import Place
from streams.state.records.rerouting import (
    DetourNote,
    LastStamps,
    Misplaced,
    checked_stamp,
    in_log_order,
    rerouted,
)
from streams.state.snapshots.store import DETOUR_NOTE
from streams.topics import SHIPPED_BYTES_MAX, STATE

ROUND_BYTES: Final = 256 << 10  # of the log, for one transaction
STEP_CHANGES: Final = 500  # in one turn of the event loop
POLL_S: Final = 0.25  # between looks at the end of a surplus partition

Decode = Callable[[LogRecord], Awaitable[tuple[str, Iterable[StateChange]]]]
"""Returns a record's producer and changes; raises `EventError` or `SchemaRegistryError`."""


class Detour:
    """Reroutes the changes of one partition, for as long as one writer is ours.

    Args:
        core: Of that partition; for a surplus one, of any that is in use.
        source: Its number.
        decode: Only for a surplus partition, whose records nobody applies or converts.

    Attributes:
        next_offset: The misplaced changes before it have their copies or dead letters.
    """

    def __init__(self, core: PartitionCore, source: int, decode: Decode | None = None) -> None:
        self._context, self._state, self._lifecycle, self._snapshots, self._writer = core
        self._log = self._context.log
        self._region = self._context.view.region
        self._source = source
        self._note_name = f"{DETOUR_NOTE}{source}"
        self._decode = decode
        self.next_offset = 0
        self._end = 0  # of the backlog
        self._awaited = (0, 0.0)  # an earlier end of the backlog, and since when it was known
        self._latest_ms = 0
        self._note = DetourNote()
        self._unsurveyed_end = 0  # earlier owners may have rerouted before it, and left no note
        self._lettered: set[tuple[bytes, int]] = set()
        self._has_read_letters = False
        self._refused: set[tuple[bytes, int]] = set()  # in this round, which may be tried again
        self._seen_ends = SeenEnds(self._context)
        self._committing = asyncio.Lock()
        self._is_awaited = asyncio.Event()  # ends the pause between looks at a surplus partition
        self._task: asyncio.Task[None] | None = None

    @property
    def has_backlog(self) -> bool:
        """Whether some changes may still lack their copies."""
        return self.next_offset < self._end

    @property
    def waiting_s(self) -> float:
        """For how long the oldest change of the backlog has waited, at least."""
        end, since_s = self._awaited
        return time.monotonic() - since_s if self.next_offset < min(end, self._end) else 0.0

    @property
    def needs_survey(self) -> bool:
        """Whether no note can be stored yet, so that snapshots have to wait."""
        return self.has_backlog and self.next_offset < self._unsurveyed_end

    def load(self, log_end: int) -> None:
        """Go on from the stored note, once the snapshot is loaded."""
        if text := self._snapshots.note(self._note_name):
            note = DetourNote.decode(text)
            if note.topic_id != self._snapshots.topic_ids[STATE]:
                note = DetourNote()
            self._note, self._latest_ms = note, note.latest_ms
            self.next_offset, self._end = min(note.offset, log_end), min(note.end, log_end)
        elif not self._snapshots.has_loaded_manifest:
            self._unsurveyed_end = log_end

    def take(self, record: LogRecord) -> None:
        """Take over a record's misplaced changes."""
        self._latest_ms = max(self._latest_ms, record.record_time_ms)
        if not self._note.covers(record):
            self._context.detours.note_met()
            if not self.has_backlog:
                self.next_offset = self._end = record.offset
            self.next_offset = min(self.next_offset, record.offset)
            self._end = max(self._end, record.offset + 1)
            self.start()

    def start(self) -> None:
        """Work the backlog off in the background, once the partition is active."""
        if self.has_backlog:
            self._start(self._work_off)

    def follow(self, offset: int) -> None:
        """Reroute a surplus partition from an offset on, or from the note's if that is further."""
        self.next_offset = max(self.next_offset, offset)
        self._start(self._follow)

    async def settle(self) -> None:
        """Return when the changes that are known now have their copies; raises `DwcpError`."""
        if self._decode is not None:
            decided_end = await self._context.log_ends.decided(self._source)
            self._end = max(self._end, decided_end)
            if self.has_backlog:
                self._is_awaited.set()
        end, progress = self._end, self._context.view.progress
        await progress.until(lambda: self.next_offset >= end or not self._is_active, None)
        self._lifecycle.require_active()

    async def store_backlog(self) -> None:
        """Return when the next owner would find all of the backlog; raises `LogError`."""
        async with self._committing:
            is_noted = self._note.offset <= self.next_offset and self._end <= self._note.end
            if self.has_backlog and not is_noted and not self.needs_survey:
                await self._commit(self.next_offset, self._note.stamps, ())

    async def close(self) -> None:
        """Give up the round that is under way; the next owner finds out how it ended."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    @property
    def _is_active(self) -> bool:
        return self._lifecycle.phase is Phase.ACTIVE

    def _start(self, work: Callable[[], Awaitable[None]]) -> None:
        if self._is_active and (self._task is None or self._task.done()):
            self._task = asyncio.ensure_future(work())
            self._task.add_done_callback(self._on_ended)

    def _on_ended(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            cause = error if isinstance(error, DwcpError) else DwcpError(safe_text(error))
            self._lifecycle.lose(cause)
        self._context.view.progress.happened()

    def _retries(self) -> Retries:
        retried = (LogError, SchemaRegistryError)
        return Retries("misplaced.not_rerouted", on=retried, partition=self._source)

    async def _work_off(self) -> None:
        while self.has_backlog:
            if self.next_offset >= self._awaited[0]:
                self._awaited = (self._end, time.monotonic())
            await self._retries().until_done(self._round)

    async def _follow(self) -> None:
        async def catch_up() -> None:
            self._end = max(self._end, await self._context.log_ends.now(self._source))
            await self._work_off()

        async def pause(pause_s: float) -> None:
            await wait_for_event(self._is_awaited, pause_s)
            self._is_awaited.clear()

        await self._retries().repeat(catch_up, POLL_S, sleep=pause)

    async def _round(self) -> None:
        self._lifecycle.require_active()
        records, end = await self._read()
        if self.needs_survey and records:
            await self._survey(records[0])
            return
        if records and not self._has_read_letters:
            self._lettered = await lettered_changes(self._context, self._source, records[0])
            self._has_read_letters = True
        changes: list[Misplaced] = []
        for record in records:
            try:
                changes += await self._misplaced(record)
            except SchemaRegistryError:
                if record is records[0]:
                    raise
                end = record.offset
                break
        if changes:
            await self._context.detours.give_notice(self._log)
        # A transaction with a partition that takes no writes would hold up our own, too.
        for target in {change.target for change in changes}:
            await self._writer.check_partition(STATE, target)
        await self._reroute(changes, end)

    async def _read(self) -> tuple[list[LogRecord], int]:
        """Return the next records of the backlog, and the offset up to which there is no other."""
        source, end = self._source, self._end
        start = (await self._log.start_offsets(STATE, [source]))[source]
        if start > self.next_offset:
            await self._report_overrun(start)
            return [], min(start, end)
        records: list[LogRecord] = []
        size_bytes = 0
        following = records_until(self._log, STATE, {source: self.next_offset}, {source: end})
        async with contextlib.aclosing(following):
            async for _, record in following:
                if size_bytes >= ROUND_BYTES:
                    return records, record.offset
                records.append(record)
                size_bytes += 1 + record.size_bytes
                self._latest_ms = max(self._latest_ms, record.record_time_ms)
        return records, end

    async def _report_overrun(self, start: int) -> None:
        error = RetentionOverrunError(STATE, self._source, self.next_offset, start)
        lost = LogRecord(self.next_offset, self._latest_ms, None, None, ())
        await self._refuse(Place(STATE, self._source, lost.offset), lost, error)

    async def _survey(self, first: LogRecord) -> None:
        end = await resent_end(self._context, self._source, first)
        next_offset = max(self.next_offset, min(end, self._unsurveyed_end))
        async with self._committing:
            await self._commit(next_offset, self._note.stamps, ())
        self._unsurveyed_end = 0

    async def _misplaced(self, record: LogRecord) -> list[Misplaced]:
        """Return a record's valid misplaced changes that have no dead letter."""
        place, is_surplus = Place(STATE, self._source, record.offset), self._decode is not None
        if self._has_letter(place, record):
            return []
        try:
            producer, changes = await self._changes(record)
        except (EventError, RecordTooLargeError) as error:
            if is_surplus:  # elsewhere the applier has written the letter
                await self._refuse(place, record, error)
            return []
        # An added partition has no switch of its own.
        rules = self._state.merge_rules(self._region, math.inf if is_surplus else record.offset)
        misplaced = []
        for index, target, change in self._foreign(changes):
            await _take_turns(index)
            place = place._replace(change_index=index)
            if self._has_letter(place, record):
                continue
            try:
                stamp = checked_stamp(change, self._region, record.record_time_ms, rules)
            except EventError as error:
                if is_surplus:
                    await self._refuse(place, _alone(record, producer, change), error)
            else:
                misplaced.append(Misplaced(place, record, producer, change, stamp, target))
        return misplaced

    async def _changes(self, record: LogRecord) -> tuple[str, Iterable[StateChange]]:
        if record.size_bytes > SHIPPED_BYTES_MAX:
            raise RecordTooLargeError(
                f"a record of {record.size_bytes:,} bytes: links carry {SHIPPED_BYTES_MAX:,} at "
                "most, split the document"
            )
        if self._decode is None:
            return changes_of(record.value, self._region)
        return await self._decode(record)

    def _foreign(self, changes: Iterable[StateChange]) -> Iterator[tuple[int, int, StateChange]]:
        """Yield the changes of other partitions' entities, each with its index and partition."""
        for index, change in enumerate(changes):
            target = partition_of(change["entity_id"], self._state.partition_count)
            if target != self._source and "steps" not in change and not is_withheld(change):
                yield index, target, change

    def _has_letter(self, place: Place, record: LogRecord) -> bool:
        letter = (place.key, record.record_time_ms)
        return letter in self._lettered or letter in self._refused

    async def _reroute(self, changes: list[Misplaced], end: int) -> None:
        seen_ends = await self._seen_ends.of(changes)
        stamps = self._note.stamps
        copies: list[tuple[Misplaced, NewRecord]] = []
        for change, seen_end in zip(changes, seen_ends, strict=True):
            await _take_turns(len(copies))
            stamp = change.stamp
            if self._state.merge_rules(self._region) > 1:
                stamp, stamps = in_log_order(change, stamps)
            copies.append((change, rerouted(change, self._region, stamp, seen_end)))

        async def append(fitting: Sequence[tuple[Misplaced, NewRecord]]) -> None:
            async with self._committing:
                await self._commit(end, stamps, fitting)
            count = self._state.partition_count
            self._context.detours.note_rerouted([change for change, _ in fitting], count)

        await append_or_dead_letter(copies, append, self._refuse_change)
        self._refused.clear()

    async def _commit(
        self, next_offset: int, stamps: LastStamps, copies: Sequence[tuple[Misplaced, NewRecord]]
    ) -> None:
        by_target: defaultdict[int, list[NewRecord]] = defaultdict(list)
        for change, copy in copies:
            by_target[change.target].append(copy)
        topic_id = self._snapshots.topic_ids[STATE]
        appends = [Append(STATE, n, some, topic_id=topic_id) for n, some in by_target.items()]
        note = DetourNote(next_offset, self._end, self._latest_ms, stamps, topic_id)
        with self._lifecycle.writing():
            offsets = await self._snapshots.store_note(self._note_name, note.encode(), appends)
        self._note, self.next_offset = note, next_offset
        ends = {target: some[-1] + 1 for target, some in zip(by_target, offsets, strict=True)}
        self._seen_ends.note_landed([change for change, _ in copies], ends)
        self._context.view.progress.happened()

    async def _refuse_change(self, misplaced: Misplaced, error: DwcpError) -> None:
        place, record, producer, change, *_ = misplaced
        await self._refuse(place, _alone(record, producer, change), error)

    async def _refuse(self, place: Place, record: LogRecord, error: DwcpError) -> None:
        await self._context.letters.write_dead_letter(self._region, place, record, error)
        self._refused.add((place.key, record.record_time_ms))


async def _take_turns(index: int) -> None:
    if (index + 1) % STEP_CHANGES == 0:
        await asyncio.sleep(0)


def _alone(record: LogRecord, producer: str, change: StateChange) -> LogRecord:
    return record._replace(value=as_batch(producer, change))
