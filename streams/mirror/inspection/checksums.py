"""Checksums of records, to compare a copy with its source."""

import asyncio
import hashlib
from typing import Final

from connectors.log import Log, LogRecord, TopicPartition
from connectors.records import records_until
from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError
from streams.mirror.inspection.alignment import Digest
from streams.mirror.registry.schema_ids import header_without_id, without_id

POLL_S: Final = 0.1
MARKER_POLLS: Final = 200


async def checksum(
    log_: Log, topic: str, partition: int, offsets: tuple[int, int], *, without_ids: bool = False
) -> tuple[int, str] | None:
    """Count the records of [start, end) and sum them up; None if some are gone. Raises LogError.

    Keys, values, headers and times count, and their order; offsets do not.
    """
    from_offset, to_offset = offsets
    end = await _stable_end(log_, (topic, partition), to_offset)
    total, count = hashlib.sha256(), 0
    try:
        positions, ends = {partition: from_offset}, {partition: end}
        async for _, record in records_until(log_, topic, positions, ends):
            count += 1
            total.update(_content(record, without_ids=without_ids))
    except OffsetOutOfRangeError:
        return None
    return count, total.hexdigest()


async def _stable_end(log_: Log, tp: TopicPartition, to_offset: int) -> int:
    """Wait until a range can be read: Kafka confirms a commit before it writes the markers."""
    for _ in range(MARKER_POLLS):
        if (await log_.end_offsets(tp[0], [tp[1]]))[tp[1]] >= to_offset:
            return to_offset
        if isinstance(bounds := (await log_.partition_offsets([tp]))[tp], LogError):
            raise bounds
        if bounds.last_stable_offset == bounds.high_watermark:  # it may have lost records
            return min(to_offset, bounds.high_watermark)
        await asyncio.sleep(POLL_S)
    raise LogUnavailableError(f"{tp[0]}/{tp[1]} has an open transaction: try again")


def digest(record: LogRecord) -> Digest:
    """Hash one record. Schema ids do not count, because each region may have its own."""
    content = _content(record, without_ids=True)
    key = without_id(record.key or b"")
    hashes = (hashlib.blake2b(data, digest_size=8).hexdigest() for data in (content, key))
    return Digest(record.offset, *hashes)


def _content(record: LogRecord, *, without_ids: bool) -> bytes:
    counted = without_id if without_ids else bytes
    parts = [b"%d %d" % (record.record_time_ms, len(record.headers))]
    payloads = (record.key, record.value)
    parts += (b"-" if data is None else b"+" + counted(data) for data in payloads)
    for name, value in record.headers:
        data = value or b""
        parts += name.encode(), header_without_id(name, data) if without_ids else data
    return b"".join(b"%d:%b" % (len(part), part) for part in parts)
