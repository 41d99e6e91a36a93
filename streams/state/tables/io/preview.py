"""Looks at a topic before it becomes a table, for what its operator may not know."""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from connectors.log import PartitionOffsets, TopicDescription
from schemas.errors import LogError
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.declarations import Table
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.reader import RowReader
from streams.state.tables.positions import InputNote
from streams.topics import SHIPPED_BYTES_MAX

SAMPLE_OFFSETS: Final = 8  # at each end of a partition
SAMPLE_PARTITIONS: Final = 8
SAMPLE_S: Final = 5.0  # what is not seen by then, the table notices when it loads


class InputPreview(NamedTuple):
    """What a look at an input has shown.

    Attributes:
        has_events: It has change events of Debezium, and the table has no stated envelope.
        lost_starts: The first offsets of the partitions whose earlier records will be lacking.
    """

    has_events: bool = False
    lost_starts: Mapping[int, int] = {}


async def preview(
    context: TableContext, table: Table, input_: TopicDescription, *, has_envelope: bool
) -> InputPreview:
    """Look at a table's input; raises `LogError`. A partition that does not answer is left out."""
    log = context.manager.context.log
    tps = [(table.topic, number) for number in range(input_.info.partition_count)]
    answers = (await log.partition_offsets(tps)).items()
    bounds = {n: offsets for (_, n), offsets in answers if isinstance(offsets, PartitionOffsets)}
    has_events = not has_envelope and await _has_events(context, table, bounds)
    is_only_compacted = input_.effective_settings.get("cleanup.policy") == "compact"
    if is_only_compacted or _is_resumed(context, table, input_.info.topic_id):
        return InputPreview(has_events)
    starts = {n: offsets.start_offset for n, offsets in bounds.items() if offsets.start_offset}
    return InputPreview(has_events, starts)


def _is_resumed(context: TableContext, table: Table, topic_id: str) -> bool:
    """Tell whether the table has read this input before. It then reports losses as letters."""
    texts = (owned.notes.get(TABLE_INPUT_NOTE + table.topic) for owned in context.held.values())
    notes = map(InputNote.decode, texts)
    return any((note.topic_id, note.envelope) == (topic_id, table.envelope) for note in notes)


async def _has_events(
    context: TableContext, table: Table, bounds: Mapping[int, PartitionOffsets]
) -> bool:
    log = context.manager.context.log
    reader = RowReader(context, table, ShapeCatalog(context, table.topic), SHIPPED_BYTES_MAX)
    with contextlib.suppress(LogError, TimeoutError):
        async with asyncio.timeout(SAMPLE_S):
            for number, start, end in _samples(bounds):
                for record in (await log.read(table.topic, number, start, end)).records:
                    if await reader.is_event(record):
                        return True
    return False


def _samples(bounds: Mapping[int, PartitionOffsets]) -> Iterator[tuple[int, int, int]]:
    """Yield partitions with ranges of their offsets."""
    filled = ((n, start, end) for n, (start, end, *_) in bounds.items() if start < end)
    for number, start, end in islice(filled, SAMPLE_PARTITIONS):
        yield number, max(start, end - SAMPLE_OFFSETS), end
        if end - start > SAMPLE_OFFSETS:
            yield number, start, start + SAMPLE_OFFSETS
