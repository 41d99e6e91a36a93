"""Says when the records of one fetch count as written, given the change events among them."""

import contextlib
import heapq
from collections.abc import Awaitable, Callable
from itertools import groupby

from connectors.log import LogRecord
from schemas.errors import EventError, SchemaRegistryError
from streams.state.tables.formats.debezium import EventSource
from streams.state.tables.io.partition import InputRow
from streams.state.tables.rows import Row
from streams.state.tables.stamps import SNAPSHOT_MS

ReadSource = Callable[[LogRecord], Awaitable[EventSource | None]]


class EventTimes:
    """Dates the rows of one fetch. `previous` is always the partition's last record with a value.

    Args:
        has_envelope: Every value of the input is a whole change event.
        read_source: Opens a record whose row belongs to another node.

    Attributes:
        last_ms: By the input's partition, the time of the last change event that was read.
    """

    def __init__(self, read_source: ReadSource, *, has_envelope: bool) -> None:
        self.last_ms: dict[int, int] = {}
        self._read_source = read_source
        self._has_envelope = has_envelope
        self._last_read: tuple[LogRecord | None, EventSource | None] = None, None

    async def dated(
        self,
        row: Row,
        source: EventSource | None,
        record: LogRecord,
        previous: LogRecord | None,
        partition: int,
    ) -> InputRow:
        """Return a row with its time. `source` is what its record's envelope has said."""
        offset, sent_ms = record.offset, record.record_time_ms
        written_ms: int | None
        if source is not None:
            self._last_read = record, source
            is_undated = source.is_snapshot
            written_ms = SNAPSHOT_MS if is_undated else source.time_ms or sent_ms
        elif self._has_envelope:  # a tombstone
            is_undated = previous is None or previous.key != record.key
            written_ms = await self._time_of(previous) or self.last_ms.get(partition)
        else:
            return InputRow(
                row, partition, offset, sent_ms, sent_ms, is_undated=False, is_event=False
            )
        return InputRow(row, partition, offset, sent_ms, written_ms, is_undated, is_event=True)

    async def note_end(self, partition: int, previous: LogRecord | None) -> None:
        """Remember the last event of a range, because its tombstone may come in the next."""
        if self._has_envelope and (event_ms := await self._time_of(previous)) is not None:
            self.last_ms[partition] = event_ms

    async def _time_of(self, record: LogRecord | None) -> int | None:
        """Return the time of a change event, whichever node has its key; None if it is none."""
        if record is None:
            return None
        known, source = self._last_read
        if known is not record:
            source = None
            with contextlib.suppress(EventError, SchemaRegistryError):  # its key's owner reports it
                source = await self._read_source(record)
            self._last_read = record, source
        return None if source is None else source.time_ms or record.record_time_ms


def as_sent(rows: list[InputRow]) -> list[InputRow]:
    """Interleave partitions by their timestamps, because an undated row's stamp keeps none."""
    if not any(row.is_undated for row in rows):
        return rows
    by_partition = sorted(rows, key=lambda row: row.partition)
    runs = [[*run] for _, run in groupby(by_partition, key=lambda row: row.partition)]
    return [*heapq.merge(*runs, key=lambda row: row.time_ms)]
