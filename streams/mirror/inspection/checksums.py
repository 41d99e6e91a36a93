"""Checksums of records, to compare a copy with its source."""

import asyncio
import hashlib
from typing import Final

from connectors.log import Log, TopicPartition
from connectors.records import records_until
from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError
from streams.mirror.inspection.hashing import WHOLE, WITHOUT_POSSIBLE_IDS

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
    hashing = WITHOUT_POSSIBLE_IDS if without_ids else WHOLE
    total, count = hashlib.sha256(), 0
    try:
        positions, ends = {partition: from_offset}, {partition: end}
        async for _, record in records_until(log_, topic, positions, ends):
            count += 1
            total.update(hashing.content(record))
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
