"""Takes a `Census` of `dwcp.merged`.

Compaction removes a key's records oldest first. So if an entity still has a record before the
watches' positions, none of its later ones is missing, and the census sees what the clients saw.
But compaction may overtake the census. A second pass rules that out: it only counts the records.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterable, Sequence

from connectors.batches.record_batch import read_header, read_records
from connectors.log import FetchedBatches
from schemas.errors import LogUnavailableError
from streams.state.live.feed import OUTAGE_S, STEP_WORK
from streams.state.live.positions import Cursor
from streams.state.live.source import Source, TopicEnds, batches_of, read_for, records_in
from streams.state.live.watch import TopicWatch
from streams.state.merged.records import entity_id_of
from streams.state.queries.census import Census
from streams.topics import MERGED


async def take_census(
    source: Source, ends: TopicEnds, watches: Iterable[TopicWatch], cursors: Sequence[Cursor]
) -> Census[TopicWatch]:
    """Read the whole topic for watches that stand between some cursors and `ends`.

    Raises:
        DwcpError: It cannot be read.
    """
    census = Census(watches)
    removed_count = 0
    async with contextlib.aclosing(_whole_topic(source, ends)) as results:
        async for fetched in results:
            await _note(source, census, fetched, cursors[fetched.partition].offset)
            removed_count += _count_before(fetched, cursors[fetched.partition].offset)
    async with contextlib.aclosing(_whole_topic(source, ends)) as results:
        async for fetched in results:
            removed_count -= _count_before(fetched, cursors[fetched.partition].offset)
    if removed_count:
        census.note_compaction()
    return census


async def _whole_topic(source: Source, ends: TopicEnds) -> AsyncGenerator[FetchedBatches, None]:
    """Read each partition until a fetch reaches its end, so that compaction hides no entity."""
    unread = {p for p, b in enumerate(ends.partitions) if b.start_offset < b.last_stable_offset}
    reader = await source.open_reader(ends.topic_id, ends.first_cursors)
    try:
        while unread:
            if not (results := await read_for(reader, OUTAGE_S)):
                raise LogUnavailableError(f"{MERGED}/{min(unread)} cannot be read")
            for fetched in results:
                if fetched.partition in unread:
                    yield fetched
                asked_end = ends.partitions[fetched.partition].last_stable_offset
                if fetched.to_offset >= max(fetched.end_offset, asked_end):
                    unread.discard(fetched.partition)
    finally:
        await reader.close()


async def _note(
    source: Source, census: Census[TopicWatch], fetched: FetchedBatches, later_offset: int
) -> None:
    for count, record in enumerate(records_in(fetched, fetched.from_offset), start=1):
        if census.covers(entity_id_of(record.key)) and (versioned := source.change_in(record)):
            note = census.note if record.offset < later_offset else census.note_later
            note(versioned[0])
        if count % STEP_WORK == 0:
            await asyncio.sleep(0)


def _count_before(fetched: FetchedBatches, offset: int) -> int:
    count = 0
    for batch in batches_of(fetched):
        header = read_header(batch)
        if header.next_offset <= offset:
            count += header.record_count
        elif header.base_offset < offset:
            count += sum(record.offset < offset for record in read_records(batch))
    return count
