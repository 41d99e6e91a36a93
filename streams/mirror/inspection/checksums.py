"""Checksums of records, to compare a copy with its source."""

import hashlib
from collections.abc import Callable, Iterator
from typing import Final

from connectors.log import Log, LogRecord
from connectors.records import records_until
from schemas.errors import OffsetOutOfRangeError
from streams.mirror.inspection.alignment import Digest
from streams.mirror.registry.schema_ids import header_without_id, without_id

_NONE: Final = b"-"


async def checksum(
    log_: Log,
    topic: str,
    partition: int,
    offsets: tuple[int, int],
    part: Callable[[bytes], bytes] = bytes,
) -> tuple[int, str] | None:
    """Count the records between two offsets and sum them up; None if some are gone.

    Keys, values, headers and times count, and their order; offsets do not.

    Args:
        log_: The region's log.
        topic: Of this log.
        partition: Of the topic.
        offsets: The first, and the one behind the last.
        part: Returns what counts of a key or value.

    Raises:
        LogError: Kafka is away, or there is no such partition.
    """
    from_offset, to_offset = offsets
    end = (await log_.end_offsets(topic, [partition]))[partition]
    total, count = hashlib.sha256(), 0
    try:
        positions, ends = {partition: from_offset}, {partition: min(to_offset, end)}
        async for _, record in records_until(log_, topic, positions, ends):
            count += 1
            for one in _parts(record, part):
                total.update(b"%d:" % len(one) + one)
    except OffsetOutOfRangeError:
        return None
    return count, total.hexdigest()


def digest(record: LogRecord) -> Digest:
    """Hash one record. Schema ids do not count, because each region may have its own."""
    content = b"".join(b"%d:%b" % (len(part), part) for part in _parts(record, without_id))
    key = without_id(record.key or b"")
    hashes = (hashlib.blake2b(data, digest_size=8).hexdigest() for data in (content, key))
    return Digest(record.offset, *hashes)


def _parts(record: LogRecord, part: Callable[[bytes], bytes]) -> Iterator[bytes]:
    yield b"%d %d" % (record.record_time_ms, len(record.headers))
    for one in (record.key, record.value):
        yield _NONE if one is None else b"+" + part(one)
    for name, content in record.headers:
        yield name.encode()
        yield header_without_id(name, content or b"") if part is without_id else content or b""
