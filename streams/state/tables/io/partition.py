"""Stamps the rows of one table in one state partition, and commits them with their offsets."""

import asyncio
import contextlib
import time
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Mapping,
    Sequence,
)
from typing import Final

from connectors.errors import LogDivergedError
from connectors.log import EpochOffset
from connectors.timing import shielded, wall_ms
from schemas.changes import StateChange
from schemas.errors import NotYetError
from schemas.ids import Version
from streams.state.partitions.lifecycle import Phase, not_active
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.old_rows import OldRowGate, RowAges
from streams.state.tables.io.stamper import AppendOrder, InputRow, Stamper
from streams.state.tables.positions import InputNote, Position
from streams.state.tables.rows import state_records
from streams.state.tables.tombstone_times import EventTime

IDLE_NOTE_S: Final = 5.0  # between notes, while the input has no rows for this partition

Commit = Callable[[InputNote, Iterable[StateChange]], Awaitable[None]]


class TablePartition:
    """One table's part of an owned partition. Its coroutines raise `DwcpError`.

    Attributes:
        note: How far the input is loaded. It is ahead of the stored one only by others' rows.
    """

    def __init__(
        self, context: TableContext, topic: str, owned: OwnedPartition, row_ages: RowAges
    ) -> None:
        self.owned = owned
        self.note = InputNote()
        self._context = context
        self._region = context.region
        self._topic = topic
        self._note_name = TABLE_INPUT_NOTE + topic
        self._lock = context.locks[topic, owned.number]
        self._old_rows = OldRowGate(context, topic, owned, row_ages)
        self._stored = InputNote()
        self._stored_s = time.monotonic()
        self._committed_end = 0  # of our last rows in `dwcp.state`

    @property
    def is_applied(self) -> bool:
        """Whether the entities show all rows that it has committed."""
        return self.owned.has_applied(self._committed_end - 1)

    @property
    def offsets(self) -> dict[int, int]:
        """The next offset to load, by the input's partition."""
        return {number: position.offset for number, position in self.note.positions.items()}

    async def resume(
        self, topic_id: str, envelope: str, ends: Mapping[int, int], unknown: Container[int]
    ) -> None:
        """Go on from the stored note, unless the input is no longer what was read.

        The input's partitions in `unknown` exist, but have not told their `ends`.
        """
        async with self._lock:
            note = self._stored = self._stored_note
        is_same = note.topic_id == topic_id
        is_whole = all(
            n in unknown or one.offset <= ends.get(n, 0) for n, one in note.positions.items()
        )
        if is_same and is_whole and not await self._has_diverged(note, unknown):
            self.note = note if note.envelope == envelope else note.reread(envelope)
        else:
            self.note = note.anew(topic_id, envelope)
        if note.has_read:
            await self._mark_beginning()

    async def _has_diverged(self, note: InputNote, unknown: Container[int]) -> bool:
        """Tell whether a leader election has removed records of the input that were read."""
        ends = {(self._topic, n): end for n, end in note.fetched_ends.items() if n not in unknown}
        log = self._context.manager.context.log
        errors = (await log.check_positions(ends, needs_commit=False)).values()
        if any(isinstance(error, LogDivergedError) for error in errors):
            return True
        for error in errors:
            raise error
        return False

    async def _mark_beginning(self) -> None:
        if self._old_rows.is_marked:
            return
        async with self.writing():
            change = self._old_rows.marker(has_read=self._stored.has_read)
            await self.owned.log_writer.append_fenced([*state_records([change])])
            await self.until_applied()

    async def start_anew(self) -> None:
        """Have the input read from its start, because it has lost records that were read."""
        async with self.writing() as commit:
            await commit(self.note.anew(self.note.topic_id, self.note.envelope), ())

    async def until_applied(self) -> None:
        """Return when the entities show all rows that were committed."""
        owned = self.owned
        if not owned.has_settled:
            await owned.settle(with_amendments=False)
        end = owned.amender.written_end
        await self._context.manager.view.progress.until(
            lambda: owned.has_applied(end - 1) or owned.phase is not Phase.ACTIVE, None
        )
        if owned.phase is not Phase.ACTIVE:
            raise not_active(owned.number)

    async def load(
        self,
        rows: Sequence[InputRow],
        ends: Mapping[int, int],
        fetched_ends: Mapping[int, EpochOffset],
        events: Mapping[int, EventTime | None],
        order: AppendOrder | None = None,
    ) -> int:
        """Commit all rows that the input's partitions have for this one, up to `ends`.

        `events` has the last change event before each of those, where it is known.

        Returns:
            How many records were late.
        """
        if fetched_ends:
            await self._mark_beginning()
        note = self.note.with_fetched(fetched_ends)
        positions = dict(self.note.positions)
        for number, end in ends.items():
            position = positions.setdefault(number, Position(0))
            if end > position.offset:
                positions[number] = position.after(end, events.get(number, position.event))
        if not rows:
            if positions != self.note.positions:
                self.note = note._replace(positions=positions, advanced_ms=wall_ms())
            return 0
        async with self.writing() as commit:
            now_ms = await self.now_ms()
            stamped = self._stamper(now_ms, order)
            stamped.add_fetched(rows, positions)
            for entity_id in await self._old_rows.skipped(stamped.old, note.topic_id, now_ms):
                del stamped.changes[entity_id]
            has_rows = self.note.has_rows or any(one.row.document for one in rows)
            note = note._replace(positions=positions, advanced_ms=wall_ms(), has_rows=has_rows)
            await commit(note, stamped.changes.values())
            self.note = note
        return stamped.late_count

    def has_follower(self, rows: Iterable[InputRow], order: AppendOrder) -> bool:
        """Tell whether one of some rows follows a row with a later time."""
        return any(map(self._stamper(wall_ms(), order).is_follower, rows))

    async def forgotten(self, rows: Sequence[InputRow]) -> set[str]:
        """Return the entities that a replay of some rows might bring back after their delete."""
        now_ms = await self.now_ms()
        stamped = self._stamper(now_ms)
        for one in rows:
            stamped.add_replayed(one, is_last=False)
        return {*await self._old_rows.doubtful(stamped.old, now_ms)}

    def note_letters(self) -> None:
        """Note that a record could not be read, before the `load` that passes it."""
        self.note = self.note._replace(has_letters=True)

    def version_of(self, entity_id: str) -> Version | None:
        """Return which write a row or its tombstone is."""
        entity = self.owned.state.read(entity_id)
        return None if entity is None else entity.version

    async def replay(
        self, rows: Sequence[InputRow], follows: Mapping[str, Version | None]
    ) -> set[str]:
        """Commit the rows of dead letters that are not superseded, and return their entities.

        Args:
            rows: At most one for each entity.
            follows: For a row that is its key's last in the input, the version when that was so.
        """
        async with self.writing():
            now_ms = await self.now_ms()
            if any(one.row.document for one in rows):
                self.note = self.note._replace(has_rows=True)
            changes = [change for one in rows for change in self._replayed(one, follows, now_ms)]
            if changes:
                await self.owned.log_writer.append_fenced([*state_records(changes)])
                await self.until_applied()
        return {change["entity_id"] for change in changes}

    def _replayed(
        self, one: InputRow, follows: Mapping[str, Version | None], now_ms: int
    ) -> list[StateChange]:
        entity_id = one.row.entity_id
        version, is_last = self.version_of(entity_id), entity_id in follows
        stamped = self._stamper(now_ms)
        stamped.add_replayed(one, is_last=is_last)
        changes = [*stamped.changes.values()]
        if version is None:
            return changes
        if version.region != self._region:
            return [each for each in changes if (each["hybrid_timestamp"] or 0) > version.stamp]
        has_successor = is_last and version != follows[entity_id]  # it was loaded meanwhile
        return [] if has_successor else changes

    async def store_idle(self) -> None:
        """Store the note now and then, or a successor would read the others' rows again."""
        is_due = time.monotonic() >= self._stored_s + IDLE_NOTE_S
        if is_due and not self._lock.locked() and self.note != self._stored:
            async with self.writing() as commit:
                await commit(self.note, ())

    async def now_ms(self) -> int:
        """Return a time that the partition's leader has reached."""
        clock = self._context.manager.view.staleness.clock(self.owned.number)
        if not clock.is_fresh:
            await self.owned.log_writer.mark()
        return int(clock.now().earliest_ms)

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[Commit]:
        """Be the only one who stamps rows here, with all earlier ones applied.

        A commit goes on if its caller is cancelled, and the next writer waits for its end.
        """
        committing: asyncio.Future[None] | None = None

        async def commit(note: InputNote, changes: Iterable[StateChange]) -> None:
            nonlocal committing
            if self._stored_note != self._stored:
                raise NotYetError("an earlier reader of the input has committed rows meanwhile")
            records = [*state_records(changes)]
            store = self.owned.notes.store(self._note_name, note.encode(), records)
            committing = asyncio.ensure_future(store)
            await shielded(committing)
            self._stored, self._stored_s = note, time.monotonic()
            self._committed_end = self.owned.amender.written_end

        await self._lock.acquire()
        try:
            await self.until_applied()
            yield commit
        finally:
            if committing is None or committing.done():
                self._lock.release()
            else:
                committing.add_done_callback(lambda _: self._lock.release())

    @property
    def _stored_note(self) -> InputNote:
        return InputNote.decode(self.owned.notes.get(self._note_name))

    def _stamper(self, now_ms: int, order: AppendOrder | None = None) -> Stamper:
        return Stamper(self._context, self._topic, self.owned.state, self.note, now_ms, order)
