"""Since when a table may have deleted rows, in any region. Pure.

Each region that loads a table writes a *marker* with its beginning into every state partition,
before its first row. So a partition that has heard a region's log also knows that region's part of
the age. Release 0.8.0 writes no markers, and the stamps of its rows stand in for them.
"""

import json
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import count
from typing import Final

from schemas.changes import AGE_MS_MAX, dump_text
from schemas.clocks import stamp_wall_ms
from schemas.partitioning import partition_of
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.tables.drops import Drop
from streams.state.tables.rows import Row
from streams.state.tables.stamps import has_lane, is_old
from streams.topics import TABLES

REMEMBERED_MS: Final = 2 * AGE_MS_MAX  # a delete, after its time: `PartitionState.horizon`
_MARKER_TYPE: Final = "dwcp.began"


def marker(state: PartitionState, topic: str, region: str, began_ms: int) -> Row:
    """Return the entity by which a region tells a partition when it began to load a table."""
    entity_id = _marker_id(topic, region, state.partition, state.partition_count)
    return Row(entity_id, _MARKER_TYPE, dump_text({"began_ms": began_ms}))


def marked_beginnings(state: PartitionState, topic: str) -> dict[str, int]:
    """Return when each region that has a marker began, in Unix milliseconds."""
    beginnings = {}
    for region in state.origins():
        entity = state.read(_marker_id(topic, region, state.partition, state.partition_count))
        document = None if entity is None else entity.unpacked().document
        began_ms = json.loads(document or "{}").get("began_ms")
        if type(began_ms) is int:
            beginnings[region] = began_ms
    return beginnings


def row_times(entities: Iterable[Entity], topic: str, drop: Drop) -> Iterator[tuple[str, int]]:
    """Yield the region of each row or tombstone since a drop, and its earliest time of loading."""
    prefix = f"{topic}/"
    for entity in entities:
        version = entity.version if entity.entity_id.startswith(prefix) else None
        if version is not None and has_lane(version.stamp) and not drop.covers(version.stamp):
            yield version.region, stamp_wall_ms(version.stamp) + AGE_MS_MAX * is_old(version.stamp)


def is_young_table(state: PartitionState, horizon: int, key_space: str) -> bool:
    """Tell whether a key-space needs all its tombstones, because it takes old rows unasked.

    A backlog's deletes are stamped up to a week before the table's beginning.
    """
    beginnings = marked_beginnings(state, key_space)
    return min(beginnings.values(), default=-1) >= stamp_wall_ms(horizon)


@lru_cache(maxsize=16_384)
def _marker_id(topic: str, region: str, number: int, partition_count: int) -> str:
    ids = (f"{TABLES}{topic}/{region}/began-{attempt}" for attempt in count())
    return next(one for one in ids if partition_of(one, partition_count) == number)
