"""Appends other regions' records to one partition of `dwcp.replica.state`."""

import asyncio
from collections import defaultdict
from operator import attrgetter
from typing import Final

from connectors.log import LogRecord, NewRecord, RecordRange
from schemas.errors import RecordTooLargeError
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.lifecycle import Lifecycle
from streams.state.records.dead_letters import Place
from streams.state.records.previews import PREVIEW_OFFSET
from streams.state.records.replication import Origin, read_copied, replica_records
from streams.state.snapshots.last_records import LastRecords
from streams.topics import REPLICA, STATE

_OFFSET: Final = attrgetter("offset")


class ReplicaAppender:
    """Appends each offset of an origin's log once and in order, whichever route brings it."""

    def __init__(
        self,
        context: PartitionContext,
        state: PartitionState,
        lifecycle: Lifecycle,
        last_records: LastRecords,
    ) -> None:
        self._context = context
        self._state = state
        self._lifecycle = lifecycle
        self._last_records = last_records
        self._cursors: dict[str, int] = {}  # by origin; ahead of the version vector until applied
        self._gaps: dict[str, range] = {}  # the offsets without a record that end at the cursor
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    def cursor(self, origin: str) -> int:
        """Return the next offset wanted of an origin's log; all before it is durable here."""
        return max(self._cursors.get(origin, 0), self._state.vector.get(origin, 0))

    def note_stored(self, origin: Origin) -> None:
        """Move the cursor past a record that is in the replica topic, but cannot be applied yet."""
        self._cursors[origin.region] = max(self._cursors.get(origin.region, 0), origin.offset + 1)

    async def append(self, origin: str, part: RecordRange) -> int:
        """Append the records from the cursor on, and return their number.

        Raises:
            BadUnitError: The range begins after the cursor.
            PartitionNotHeldError: The partition is no longer active.
        """
        async with self._locks[origin]:
            self._lifecycle.require_active()
            cursor, gap = self.cursor(origin), self._gaps.get(origin)
            gap_from = gap.start if gap and gap.stop == cursor else cursor
            records = replica_records(origin, part, {part.partition: cursor}, gap_from)
            unseen = new = part.records
            if min(map(_OFFSET, part.records), default=cursor) < cursor:
                unseen = [record for record in part.records if not 0 <= record.offset < cursor]
                new = [record for record in unseen if record.offset >= cursor]  # no previews
            if records:
                for guard in self._context.guards:
                    await guard.before_records(self._state.partition, origin, unseen)
                try:
                    await self._append(records)
                except RecordTooLargeError:
                    await self._append_singly(origin, records)
            if new:
                self._last_records.note(origin, new[-1].offset, new[-1].record_time_ms)
                gap_from = new[-1].offset + 1
            self._cursors[origin] = max(cursor, part.to_offset)
            self._gaps[origin] = range(gap_from, self._cursors[origin])
            return len(new)

    async def _append_singly(self, origin: str, copies: list[NewRecord]) -> None:
        """Append the records that fit our topic, and write a dead letter for each other one."""
        for copy in copies:
            try:
                await self._append([copy])
            except RecordTooLargeError as error:
                key, value, headers, time_ms = copy
                record = read_copied(LogRecord(0, time_ms or 0, key, value, headers)).record
                if record.offset != PREVIEW_OFFSET:
                    place = Place(STATE, self._state.partition, record.offset)
                    await self._context.letters.write_dead_letter(origin, place, record, error)

    async def _append(self, records: list[NewRecord]) -> None:
        with self._lifecycle.writing():
            await self._context.log.append(REPLICA, self._state.partition, records)
        self._context.view.progress.expect_replicas()
