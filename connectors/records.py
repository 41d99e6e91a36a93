"""What a log's `tail` yields: ranges in groups of a bounded size, and records up to an end."""

from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping

from connectors.log import Log, LogRecord, RecordRange


async def records_until(
    log_: Log, topic: str, positions: Mapping[int, int], ends: Mapping[int, int]
) -> AsyncGenerator[tuple[int, LogRecord], None]:
    """Yield (partition, record) of each partition up to `ends`, then stop."""
    left = {p: at for p, at in positions.items() if at < ends[p]}
    if not left:
        return
    tail = log_.tail(topic, left)
    try:
        async for ranges in tail:
            for part in ranges:
                for record in part.records:
                    if record.offset < ends[part.partition]:
                        yield part.partition, record
                if part.to_offset >= ends[part.partition]:
                    left.pop(part.partition, None)
            if not left:
                return
    finally:
        await tail.aclose()


def _cut_range(full: RecordRange, bytes_max: int) -> RecordRange:
    """Return the first part of a range: about `bytes_max` bytes, at least one record."""
    size_bytes = 0
    for index, record in enumerate(full.records):
        size_bytes += record.size_bytes
        if size_bytes > bytes_max and index > 0:
            return RecordRange(
                full.partition, full.from_offset, record.offset, full.records[:index]
            )
    return full


def group_ranges(ranges: Iterable[RecordRange], bytes_max: int) -> Iterator[list[RecordRange]]:
    """Group ranges into lists of about `bytes_max` bytes, cutting large ones, dropping empty ones.

    At most one record of a list reaches over the edge.
    """
    group: list[RecordRange] = []
    room = bytes_max
    for rest in ranges:
        while rest.from_offset < rest.to_offset:
            part = _cut_range(rest, room)
            group.append(part)
            room -= sum(record.size_bytes for record in part.records)
            left = rest.records[len(part.records) :]
            rest = RecordRange(rest.partition, part.to_offset, rest.to_offset, left)  # noqa: PLW2901 - what is left of it
            if room <= 0 or left:
                yield group
                group, room = [], bytes_max
    if group:
        yield group
