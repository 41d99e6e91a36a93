"""Reads the last writes of an entity back from the region's topics."""

import heapq
from collections import defaultdict
from collections.abc import Iterable
from typing import Any, NamedTuple

from connectors.log import Log
from connectors.tracing import HEADER
from schemas.amendments import CORRECTION_ID
from schemas.changes import check_change
from schemas.errors import OffsetOutOfRangeError
from schemas.ids import Version
from schemas.lifetimes import split_lifetime
from streams import topics
from streams.state.crdt.locations import WriteLocation, unpack_location
from streams.state.crdt.outcomes import changes_of
from streams.state.records.replication import Origin, read_origin


class LastWrite(NamedTuple):
    """One write as its producer sent it.

    Attributes:
        version: Its stamp, and where it was written.
        change_id: Names its writer and its number.
        time_ms: When that region's Kafka appended it, Unix milliseconds.
        change: The change itself.
        traces: Of its record: see `connectors.tracing`.
    """

    version: Version
    change_id: str
    time_ms: int
    change: dict[str, Any]
    traces: tuple[str, ...] = ()


async def last_writes(
    log_: Log, region: str, partition: int, places: Iterable[int]
) -> list[LastWrite]:
    """Return the writes that stand at some places of a partition, the newest first.

    What retention has taken meanwhile is left out.
    """
    by_region = defaultdict[str, list[LastWrite]](list)
    for packed in places:
        place = unpack_location(packed)
        write = await _read(log_, region, partition, place)
        if write is not None:
            by_region[write.version.region].append(write)
    # A region's writes act in the order of its log, whatever their stamps say.
    logs = (sorted(writes, key=_place_in_log, reverse=True) for writes in by_region.values())
    return [*heapq.merge(*logs, key=lambda write: write.version, reverse=True)]


def _place_in_log(write: LastWrite) -> tuple[int, int]:
    return write.version.offset, write.version.change_index


async def _read(log_: Log, region: str, partition: int, place: WriteLocation) -> LastWrite | None:
    topic = topics.REPLICA if place.is_copy else topics.STATE
    try:
        part = await log_.read(topic, partition, place.offset, place.offset + 1)
    except OffsetOutOfRangeError:
        return None
    for record in part.records:
        own = Origin(region, partition, record.offset)
        origin = read_origin(record.headers) if place.is_copy else own
        change = [*changes_of(record.value, origin.region)[1]][place.change_index]
        if "steps" in change or change["change_id"] == CORRECTION_ID:  # no service wrote it
            return None
        traces = tuple(v.decode(errors="replace") for n, v in record.headers if n == HEADER)
        stamp = check_change(split_lifetime(change), record.record_time_ms, clamps=True)
        version = Version(stamp, origin.region, origin.offset, place.change_index)
        return LastWrite(version, change["change_id"], record.record_time_ms, dict(change), traces)
    return None
