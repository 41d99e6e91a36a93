"""What a log's `tail` yields: ranges in groups of a bounded size, and records up to an end."""

from bisect import bisect_right
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from itertools import accumulate
from typing import Final

from connectors.kernel.selection import kernel
from connectors.log import Append, Log, LogRecord, NewRecord, RecordRange

# Of one portion, which is handled without a turn of the event loop.
PORTION_RECORDS: Final = 256
PORTION_BYTES: Final = 256 << 10


def record_sizes(records: Sequence[NewRecord | LogRecord]) -> list[int]:
    """Return each record's `size_bytes`, in a tenth of the time."""
    return kernel.content_sizes(tuple(records)) or [record.size_bytes for record in records]


def appended_bytes(appends: Iterable[Append]) -> int:
    """Return the size of some appends without Kafka's framing."""
    return sum(sum(map(len, part.batches)) + sum(record_sizes(part.records)) for part in appends)


async def records_until(
    log_: Log, topic: str, positions: Mapping[int, int], ends: Mapping[int, int]
) -> AsyncGenerator[tuple[int, LogRecord], None]:
    """Yield (partition, record) of each partition up to `ends`, then stop."""
    async with aclosing(batches_until(log_, topic, positions, ends)) as batches:
        async for partition, records in batches:
            for record in records:
                yield partition, record


async def batches_until(
    log_: Log, topic: str, positions: Mapping[int, int], ends: Mapping[int, int]
) -> AsyncGenerator[tuple[int, list[LogRecord]], None]:
    """Yield (partition, records) as they are fetched, up to `ends`, then stop."""
    left = {p: at for p, at in positions.items() if at < ends[p]}
    if not left:
        return
    async with aclosing(log_.tail(topic, left)) as tail:
        async for ranges in tail:
            for part in ranges:
                end = ends[part.partition]
                yield part.partition, [record for record in part.records if record.offset < end]
                if part.to_offset >= end:
                    left.pop(part.partition, None)
            if not left:
                return


def in_portions(records: list[LogRecord]) -> Iterator[list[LogRecord]]:
    """Divide records into portions, by their average size."""
    size_bytes = 1 + sum(record_sizes(records))
    step = max(1, min(PORTION_RECORDS, len(records) * PORTION_BYTES // size_bytes))
    return (records[at : at + step] for at in range(0, len(records), step))


def group_ranges(ranges: Iterable[RecordRange], bytes_max: int) -> Iterator[list[RecordRange]]:
    """Group ranges into lists of about `bytes_max` bytes, cutting large ones, dropping empty ones.

    At most one record of a list reaches over the edge.
    """
    group: list[RecordRange] = []
    room = bytes_max
    for partition, from_offset, to_offset, records in ranges:
        before = [0, *accumulate(record_sizes(records))]  # the bytes before each record
        start, start_offset = 0, from_offset
        while start_offset < to_offset:
            stop = min(len(records), max(start + 1, bisect_right(before, before[start] + room) - 1))
            stop_offset = records[stop].offset if stop < len(records) else to_offset
            group.append(RecordRange(partition, start_offset, stop_offset, records[start:stop]))
            room -= before[stop] - before[start]
            start, start_offset = stop, stop_offset
            if room <= 0 or stop < len(records):
                yield group
                group, room = [], bytes_max
    if group:
        yield group
