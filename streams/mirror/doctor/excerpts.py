"""Reads a window of a mirror partition, and finds the source's records that belong to it."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from connectors.batches.record_batch import read_records
from connectors.log import LogRecord, PartitionOffsets, TopicPartition
from streams.mirror.doctor.comparison import (
    CopyComparison,
    Counts,
    Excerpt,
    Hashed,
    IncomparableError,
)
from streams.mirror.inspection.hashing import WITHOUT_POSSIBLE_IDS
from streams.mirror.inspection.inspector import BYTES_PER_RECORD, Inspector, LogRange
from streams.mirror.model.copy_status import total

REACH: Final = 100_000  # offsets searched on each side of a window
MARGIN: Final = 1_000  # source offsets read after the last match, which may have equal successors
WINDOW_BYTES_MIN: Final = 16 << 20


class Side(NamedTuple):
    """A source or mirror partition, as far as it reached at one moment."""

    inspector: Inspector
    tp: TopicPartition
    bounds: PartitionOffsets
    is_compacted: bool
    has_own_schema_ids: bool

    async def offset_at(self, time_ms: int) -> int:
        """Return the first offset that is not older."""
        if time_ms <= 0:  # Kafka's time index skips records without a timestamp
            return self.bounds.start_offset
        return (await self.inspector.offsets_at(self.inspector.region, *self.tp, [time_ms]))[0]

    async def read(
        self, start: int, end: int, is_enough: Callable[[Sequence[Hashed]], bool] = lambda _: False
    ) -> Excerpt:
        """Read up to `end`, a limit in bytes, or a batch that `is_enough`."""
        room_bytes = max(WINDOW_BYTES_MIN, (end - start) * BYTES_PER_RECORD)
        end = min(end, self.bounds.last_stable_offset)
        start = min(max(start, self.bounds.start_offset), end)
        records: list[Hashed] = []
        reading = self.inspector.batches(LogRange(*self.tp, start, end))
        async with contextlib.aclosing(reading) as batches:
            async for batch in batches:
                hashed = []
                for record in read_records(batch):
                    if start <= record.offset < end and room_bytes > 0:
                        hashed.append(self._hashed(record))
                        room_bytes -= len(record.value or b"") + len(record.key or b"")
                records += hashed
                if hashed and (room_bytes <= 0 or is_enough(hashed)):
                    end = hashed[-1].offset + 1
                    break
                await asyncio.sleep(0)  # hashing must not let other requests time out
        return Excerpt(records, range(start, end), self.bounds, self.is_compacted)

    def _hashed(self, record: LogRecord) -> Hashed:
        offset, time_ms, key, value, _ = record
        if self.has_own_schema_ids:
            digest = WITHOUT_POSSIBLE_IDS.digest(record._replace(record_time_ms=0))
            return Hashed(*digest, time_ms, value is None)
        # Both logs are read in this process, so Python's own hash serves, which is much faster.
        return Hashed(offset, hex(hash(record[2:])), hex(hash(key)), time_ms, value is None)


class PartitionPair:
    """Compares windows of `window` offsets; see `CopyComparison`. Coroutines raise LogError."""

    def __init__(
        self, source: Side, copy: Side, owed: range, window: int, reversed_at: int = 0
    ) -> None:
        self._source = source
        self._copy = copy
        self._owed = owed
        self._window = window
        self._reversed_at = reversed_at
        self._backlog: CopyComparison | None = None  # the last one, which may serve the next group

    async def compare_end(self) -> CopyComparison:
        """Compare the copy's last records, and more if in doubt; raises IncomparableError."""
        excerpt = await self._last(self._window)
        if not excerpt.has_start:
            with contextlib.suppress(IncomparableError):
                if not (comparison := await self._compare(excerpt)).doubt:
                    return comparison
            excerpt = await self._last(self._window + REACH)
        return await self._compare(excerpt)

    async def failover(self, end: CopyComparison, source_offset: int, copy_offset: int) -> Counts:
        """Count around a group's offsets, and in the window at the `end`."""
        offsets = (
            max(source_offset, self._source.bounds.start_offset),
            max(copy_offset, self._copy.bounds.start_offset),
        )
        around = end if end.covers(*offsets) else await self._around(end, *offsets)
        if around is None:
            return Counts()
        counts = around.failover(*offsets)
        if around.copy_offsets.stop > end.copy_offsets.start or around is end:
            return counts
        return Counts(*map(total, zip(counts, end.counts, strict=True)))

    async def _around(
        self, end: CopyComparison, source_offset: int, copy_offset: int
    ) -> CopyComparison | None:
        if self._backlog and self._backlog.covers(source_offset, copy_offset):
            return self._backlog
        for reach in (MARGIN, self._window + REACH):
            stop = copy_offset + reach
            if stop > end.copy_offsets.start:  # overlapping windows would count a fault twice
                stop = end.copy_offsets.stop
            with contextlib.suppress(IncomparableError):
                excerpt = await self._copy.read(copy_offset - reach, stop)
                self._backlog = await self._compare(excerpt, source_offset)
                if self._backlog.covers(source_offset, copy_offset):
                    return self._backlog
        return None

    async def _last(self, size: int) -> Excerpt:
        end = self._copy.bounds.last_stable_offset
        while not (excerpt := await self._copy.read(end - size, end)).has_end:
            size = min(len(excerpt.offsets), size // 2)  # its records are large
        return excerpt

    async def _compare(self, copy: Excerpt, near: int = 0) -> CopyComparison:
        """`near` is a source offset that limits the search, where timestamps are out of order."""
        owed = self._owed if copy.has_end else range(self._owed.start, 0)
        near, size = near or owed.stop, len(copy.offsets)
        start = owed.stop
        if copy.records:
            start = await self._source.offset_at(min(record.time_ms for record in copy.records))
        if copy.has_start:
            start -= REACH
        elif self._source.is_compacted:
            start -= MARGIN  # a gap there shows that it was cleaned
        start = max(start, self._source.bounds.start_offset)
        comparison = await self._with_times(copy, start, owed)
        if (comparison is None or comparison.doubt) and start < near - size - REACH:
            nearer = await self._with_times(copy, near - size - REACH, owed)
            # One that leaves the copy's first records out could hide a large gap after them.
            if comparison is None or (nearer and nearer.copy_offsets == copy.offsets):
                comparison = nearer
        if comparison is not None and not comparison.is_restamped:
            return comparison
        # Copies have other timestamps under LogAppendTime, and if their originals have none.
        near = near or self._source.bounds.last_stable_offset
        source = await self._source.read(near - size - REACH, near + size + REACH)
        return CopyComparison(source, copy, owed, has_times=False, reversed_at=self._reversed_at)

    async def _with_times(self, copy: Excerpt, start: int, owed: range) -> CopyComparison | None:
        copied = {(record.content, record.time_ms) for record in copy.records}
        unseen, needed_to = {*copied}, owed.stop

        def is_enough(batch: Sequence[Hashed]) -> bool:
            nonlocal needed_to
            if seen := copied.intersection((record.content, record.time_ms) for record in batch):
                unseen.difference_update(seen)
                needed_to = max(needed_to, batch[-1].offset + MARGIN)
            return not unseen and batch[-1].offset >= needed_to

        # Transaction markers and compaction spread the same records over more offsets.
        source = await self._source.read(start, start + 2 * (len(copy.offsets) + REACH), is_enough)
        with contextlib.suppress(IncomparableError):
            return CopyComparison(source, copy, owed, has_times=True, reversed_at=self._reversed_at)
        return None
