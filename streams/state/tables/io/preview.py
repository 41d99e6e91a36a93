"""Looks at a topic before it becomes a table, for what its operator may not know."""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from connectors.log import LogRecord, PartitionOffsets, TopicDescription
from schemas.errors import LogError
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.declarations import Table
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.format_checks import FormatChecks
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
    context: TableContext,
    table: Table,
    catalog: ShapeCatalog,
    input_: TopicDescription,
    *,
    has_envelope: bool,
) -> InputPreview:
    """Look at a table's input. A partition that does not answer is left out.

    Raises:
        TableError: Its records do not have the table's formats, or those would be a guess.
        LogError: Kafka is away.
    """
    log = context.manager.context.log
    tps = [(table.topic, number) for number in range(input_.info.partition_count)]
    answers = (await log.partition_offsets(tps)).items()
    bounds = {n: offsets for (_, n), offsets in answers if isinstance(offsets, PartitionOffsets)}
    reader = RowReader(context, table, catalog, SHIPPED_BYTES_MAX)
    records = await _sampled(context, table.topic, bounds)
    has_events = False
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SAMPLE_S):
            checks = FormatChecks(context, table, catalog)
            await checks.check_records(reader, records, needs_row=True)
            has_events = not has_envelope and any([await reader.is_event(one) for one in records])
    is_only_compacted = input_.effective_settings.get("cleanup.policy") == "compact"
    if is_only_compacted or _is_resumed(context, table, input_.info.topic_id):
        return InputPreview(has_events)
    starts = {n: offsets.start_offset for n, offsets in bounds.items() if offsets.start_offset}
    return InputPreview(has_events, starts)


def _is_resumed(context: TableContext, table: Table, topic_id: str) -> bool:
    """Tell whether the table has read this input before. It then reports losses as letters."""
    texts = (owned.notes.get(TABLE_INPUT_NOTE + table.topic) for owned in context.held.values())
    notes = map(InputNote.decode, texts)
    return any((one.topic_id, one.envelope) == (topic_id, table.way_of_reading) for one in notes)


async def _sampled(
    context: TableContext, topic: str, bounds: Mapping[int, PartitionOffsets]
) -> list[LogRecord]:
    log, records = context.manager.context.log, list[LogRecord]()
    with contextlib.suppress(LogError, TimeoutError):
        async with asyncio.timeout(SAMPLE_S):
            for number, start, end in _samples(bounds):
                records += (await log.read(topic, number, start, end)).records
    return records


def _samples(bounds: Mapping[int, PartitionOffsets]) -> Iterator[tuple[int, int, int]]:
    """Yield partitions with ranges of their offsets."""
    filled = ((n, start, end) for n, (start, end, *_) in bounds.items() if start < end)
    for number, start, end in islice(filled, SAMPLE_PARTITIONS):
        yield number, max(start, end - SAMPLE_OFFSETS), end
        if end - start > SAMPLE_OFFSETS:
            yield number, start, min(start + SAMPLE_OFFSETS, end - SAMPLE_OFFSETS)
