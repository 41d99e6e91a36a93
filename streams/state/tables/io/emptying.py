"""Writes a tombstone for each row in a dropped table's output.

The topic itself stays. Nodes have no right to delete it, and its consumers would keep their rows.
"""

from typing import Final

from connectors.log import Log, NewRecord, TopicDescription
from connectors.records import records_until
from streams.state.merged.records import VERSION_HEADER, version_of
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.io.context import TableContext
from streams.state.tables.marks import KEY_HEADERS
from streams.state.tables.rows import entity_id_in, row_header
from streams.topics import TABLES

TOMBSTONES_AT_ONCE: Final = 500


async def empty_output(context: TableContext, topic: str, owned: OwnedPartition) -> None:
    """Empty a state partition's share of the output; raises `LogError`.

    Another application's records stay. A mirror topic gets the tombstones of its source.
    """
    log, output = context.manager.context.log, TABLES + topic
    found = (await log.inspect_topics([output])).get(output)
    if not isinstance(found, TopicDescription) or context.is_copy(output):
        return
    for number in range(owned.number, found.info.partition_count, owned.state.partition_count):
        tombstones = await _tombstones(log, output, number)
        for start in range(0, len(tombstones), TOMBSTONES_AT_ONCE):
            await log.append(output, number, tombstones[start : start + TOMBSTONES_AT_ONCE])


async def _tombstones(log: Log, output: str, number: int) -> list[NewRecord]:
    starts, ends = await log.start_offsets(output), await log.end_offsets(output)
    by_key: dict[bytes | None, NewRecord] = {}
    async for _, record in records_until(log, output, {number: starts[number]}, ends):
        entity_id, version = entity_id_in(record.headers), version_of(record.headers)
        if record.value is None or entity_id is None or version is None:
            by_key.pop(record.key, None)
            continue
        width = len(dict(record.headers)[VERSION_HEADER])  # it tells the output's layout
        next_version = (VERSION_HEADER, b"%0*d" % (width, version + 1))
        key_headers = (one for one in record.headers if one[0] in KEY_HEADERS)
        headers = (next_version, row_header(entity_id), *key_headers)
        by_key[record.key] = NewRecord(record.key, None, headers)
    return [*by_key.values()]
