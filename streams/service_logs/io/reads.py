"""Fetches the data of entries and snapshots from a log's topic.

Each function notes the offsets when it is called, so later appends do not change its result.
"""

import asyncio
import itertools
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from operator import itemgetter
from typing import Final

from schemas.errors import LogUnavailableError, OffsetOutOfRangeError
from schemas.registry import Record
from streams.service_logs.history import History, Stretch
from streams.service_logs.index import LogIndex
from streams.service_logs.io.stored_log import STALL_S, StoredLog
from streams.service_logs.records import Append, Chunk, Part, join, parse

PAGE_BYTES: Final = 1 << 20
SKIPPED_MAX: Final = 100  # records that are read in vain rather than start another reader


async def read_page(
    stored: StoredLog, history: History, index: LogIndex, from_index: int, limit: int
) -> list[Record]:
    """Return up to `limit` entries, of about `PAGE_BYTES` at most."""
    page: list[Record] = []
    size_bytes = 0
    async with aclosing(read_entries(stored, history, index, from_index, limit)) as batches:
        async for entries in batches:
            page += entries
            size_bytes += sum(len(entry["data"]) for entry in entries)
            if size_bytes >= PAGE_BYTES:
                break
    return page


def read_entries(
    stored: StoredLog, history: History, index: LogIndex, from_index: int, limit: int
) -> AsyncGenerator[list[Record], None]:
    """Yield up to `limit` entries of one of a history's indexes, one append's at a time."""
    indexes, offsets = index.locate(from_index, limit)
    return _entries(stored, indexes, offsets, history.part_offsets)


def read_chunks(stored: StoredLog, stretch: Stretch) -> AsyncGenerator[Chunk, None]:
    """Yield the chunks of the snapshot."""
    return _chunks(stored, stretch.chunk_offsets)


async def _entries(
    stored: StoredLog,
    indexes: Sequence[int],
    offsets: Sequence[int],
    part_offsets: dict[int, list[int]],
) -> AsyncGenerator[list[Record], None]:
    record_offsets = (
        offset
        for last, _ in itertools.groupby(offsets)
        for offset in part_offsets.get(last, [last])
    )
    async with aclosing(_values(stored, record_offsets)) as values:
        for _, places in itertools.groupby(zip(indexes, offsets, strict=True), itemgetter(1)):
            wanted = {index for index, _ in places}
            batch = await _next_batch(stored, values)
            yield [entry for entry in batch["entries"] if entry["index"] in wanted]


async def _next_batch(stored: StoredLog, values: AsyncGenerator[bytes | None, None]) -> Record:
    pieces = []
    while isinstance(body := parse(await anext(values)).body, Part):
        pieces.append(body.data)
        if body.is_last:
            return join(pieces)
    if not isinstance(body, Append):
        raise stored.records_deleted()
    return body.batch


async def _chunks(stored: StoredLog, offsets: list[int]) -> AsyncGenerator[Chunk, None]:
    async with aclosing(_values(stored, offsets)) as values:
        async for value in values:
            if not isinstance(chunk := parse(value).body, Chunk):
                raise stored.records_deleted()
            yield chunk


async def _values(stored: StoredLog, offsets: Iterable[int]) -> AsyncGenerator[bytes | None, None]:
    """Yield the value at each offset; None where compaction has removed the record."""
    remaining = iter(offsets)
    offset = next(remaining, None)
    try:
        while offset is not None:
            if offset in stored.recent:
                yield stored.recent[offset]
                offset = next(remaining, None)
                continue
            position = offset
            async with aclosing(stored.log.tail(stored.topic, {0: position})) as tail:
                while offset is not None and 0 <= offset - position <= SKIPPED_MAX:
                    async with asyncio.timeout(STALL_S):
                        ranges = await anext(tail)
                    fetched = {r.offset: r.value for part in ranges for r in part.records}
                    while offset is not None and position <= offset < ranges[-1].to_offset:
                        yield fetched.get(offset)
                        offset = next(remaining, None)
                    position = ranges[-1].to_offset
    except TimeoutError:
        raise LogUnavailableError(f"Kafka does not deliver {stored.topic}") from None
    except OffsetOutOfRangeError:
        await stored.check_start()
        if stored.lacks_start:
            raise stored.records_deleted() from None
        raise LogUnavailableError(f"{stored.topic} was trimmed meanwhile: read again") from None
