"""Says when the records of one fetch count as written, given the change events among them.

A connector that died with its region goes on from its stored offsets after a failback. It so sends
changes from before the outage, behind those of the standby's database. Their times alone do not
tell them from late commits, which must win. But they were made before the input changed hands, and
sent after that. Such an event is *overdue*, and replaces no later row.
"""

import contextlib
import heapq
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from connectors.log import LogRecord
from schemas.errors import EventError, SchemaRegistryError
from streams.state.tables.formats.debezium import EventSource
from streams.state.tables.formats.unwrapped import may_be_unwrapped, unwrapped_source
from streams.state.tables.io.stamper import InputRow
from streams.state.tables.positions import InputNote
from streams.state.tables.rows import Row
from streams.state.tables.stamps import SNAPSHOT_MS
from streams.state.tables.tombstone_times import EventTime, deleted_ms, is_in_burst

ReadSource = Callable[[LogRecord], Awaitable[EventSource | None]]
_OFFSET = attrgetter("offset")


class _Neighbour(NamedTuple):
    """An event beside a tombstone, with its key if it is a delete."""

    time: EventTime
    deleted_key: bytes | None


class EventTimes:
    """Dates the rows of one fetch, range by range.

    Args:
        read_source: Opens a record, whichever node has its row.
        has_envelope: Every value of the input is a whole change event.

    Attributes:
        last: By the input's partition, the last event that was read; None after a plain row.
    """

    def __init__(self, read_source: ReadSource, *, has_envelope: bool) -> None:
        self.last: dict[int, EventTime | None] = {}
        self._read_source = read_source
        self._has_envelope = has_envelope
        self._has_events = has_envelope
        self._handovers_ms: Collection[int] = ()
        self._partition = 0
        self._records: Sequence[LogRecord] = ()
        self._telling: list[LogRecord] | None = None  # of those, once a tombstone needs them
        self._sources: dict[int, EventSource | None] = {}  # likewise, by their offsets

    def resume(self, notes: Iterable[InputNote], handovers_ms: Collection[int]) -> None:
        """Go on after the last events that were loaded. A replay does not, as they may be later.

        Args:
            notes: Of the node's state partitions. A fetch begins where the hindmost has got.
            handovers_ms: When the input's writers have changed regions.
        """
        positions = [pair for note in notes for pair in note.positions.items()]
        positions.sort(key=lambda pair: pair[1].offset, reverse=True)
        self.last |= {number: position.event for number, position in positions}
        self._has_events |= any(self.last.values())
        self._handovers_ms = handovers_ms

    def begin(self, partition: int, records: Sequence[LogRecord]) -> None:
        """Turn to a range."""
        self._partition, self._records = partition, records
        self._telling, self._sources = None, {}

    async def dated(self, row: Row, source: EventSource | None, record: LogRecord) -> InputRow:
        """Return a row with its time. `source` is what its record's envelope has said."""
        sent_ms = record.record_time_ms
        if not self._has_envelope:
            source = unwrapped_source(row.document, record.headers)
        if source is not None and (source.time_ms or row.document or self._has_envelope):
            self._has_events = True
            self._sources[record.offset] = source
            written_ms = SNAPSHOT_MS if source.is_snapshot else source.time_ms or sent_ms
            return self._event(row, record, written_ms, is_undated=source.is_snapshot)
        if row.document is None and (tombstone := await self._tombstone(row, record)):
            return tombstone
        return InputRow(row, self._partition, record.offset, sent_ms, sent_ms)

    async def end(self, offset: int) -> None:
        """Remember the last event before an offset, because the next fetch may need its time."""
        records = (one for one in reversed(self._records) if one.offset < offset)
        if (record := next(filter(_may_tell_time, records), None)) is None:
            return
        if event := await self._neighbour(record):
            self.last[self._partition] = event.time
        elif not self._has_envelope:
            self.last[self._partition] = None

    def _event(self, row: Row, record: LogRecord, written_ms: int, *, is_undated: bool) -> InputRow:
        sent_ms = record.record_time_ms
        is_overdue = not is_undated and any(written_ms < ms <= sent_ms for ms in self._handovers_ms)
        place = self._partition, record.offset
        flags = {"is_event": True, "is_undated": is_undated, "is_overdue": is_overdue}
        return InputRow(row, *place, sent_ms, written_ms, **flags)

    async def _tombstone(self, row: Row, record: LogRecord) -> InputRow | None:
        """Date it by the events around it; None if it is among plain rows."""
        previous, following = self._around(record)
        event = await self._neighbour(previous)
        if event is not None and event.deleted_key == record.key:
            return self._event(row, record, event.time.time_ms, is_undated=False)
        is_unknown = previous is None or self._has_envelope
        before = event.time if event else self.last.get(self._partition) if is_unknown else None
        next_event = await self._neighbour(following)
        after = next_event.time if next_event else None
        if not (before or after or self._has_envelope):
            return None
        sent_ms = record.record_time_ms
        if self._has_envelope:  # only its own delete, at the end of the last fetch, can date it
            is_dated = previous is None and is_in_burst(sent_ms, before)
        else:
            is_dated = is_in_burst(sent_ms, before) or is_in_burst(sent_ms, after)
        return self._event(row, record, deleted_ms(sent_ms, before, after), is_undated=not is_dated)

    def _around(self, tombstone: LogRecord) -> tuple[LogRecord | None, LogRecord | None]:
        """Return the range's nearest records that may be events."""
        if self._telling is None:
            self._telling = [*filter(_may_tell_time, self._records)]
        records = self._telling
        index = bisect_left(records, tombstone.offset, key=_OFFSET)
        later = (one for one in records[index : index + 2] if one is not tombstone)
        return records[index - 1] if index else None, next(later, None)

    async def _neighbour(self, record: LogRecord | None) -> _Neighbour | None:
        """Return None unless it is an event. A table of plain rows opens no record for this."""
        if record is None:
            return None
        text = (record.value or b"").decode("latin-1")
        if not (self._has_events or may_be_unwrapped(text, record.headers)):
            return None
        if record.offset not in self._sources:
            self._sources[record.offset] = None
            with contextlib.suppress(EventError, SchemaRegistryError):  # its key's owner reports it
                self._sources[record.offset] = await self._read_source(record)
        if (source := self._sources[record.offset]) is None:
            return None
        time = EventTime(source.time_ms or record.record_time_ms, record.record_time_ms)
        return _Neighbour(time, record.key if source.is_delete else None)


def as_sent(rows: list[InputRow]) -> list[InputRow]:
    """Interleave partitions by their timestamps, because an undated row's stamp keeps none."""
    if not any(row.is_undated for row in rows):
        return rows
    by_partition = sorted(rows, key=lambda row: row.partition)
    runs = [[*run] for _, run in groupby(by_partition, key=lambda row: row.partition)]
    return [*heapq.merge(*runs, key=lambda row: row.time_ms)]


def _may_tell_time(record: LogRecord) -> bool:
    """Tell whether a record has a row, or is a tombstone with its event's time in a header."""
    value = record.value
    if value is not None and value != b"null" and not value.endswith(b'"payload":null}'):
        return True
    source = unwrapped_source(None, record.headers)
    return source is not None and source.time_ms is not None
