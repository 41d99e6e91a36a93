"""Reads the last writes of an entity back from the region's topics."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from connectors.log import Log
from connectors.tracing import HEADER
from schemas.amendments import CORRECTION_ID
from schemas.errors import OffsetOutOfRangeError
from streams import topics
from streams.state.crdt.locations import WriteLocation, unpack_location
from streams.state.crdt.outcomes import changes_of
from streams.state.records.replication import read_origin


class LastWrite(NamedTuple):
    """One write as its producer sent it.

    Attributes:
        region: Where it was written.
        change_id: Names its writer and its number.
        time_ms: When that region's Kafka appended it, Unix milliseconds.
        change: The change itself.
        traces: Of its record: see `connectors.tracing`.
    """

    region: str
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
    found = []
    for packed in places:
        place = unpack_location(packed)
        write = await _read(log_, region, partition, place)
        if write is not None:
            found.append(write)
    return sorted(found, key=lambda one: one.time_ms, reverse=True)


async def _read(log_: Log, region: str, partition: int, place: WriteLocation) -> LastWrite | None:
    topic = topics.REPLICA if place.is_copy else topics.STATE
    try:
        part = await log_.read(topic, partition, place.offset, place.offset + 1)
    except OffsetOutOfRangeError:
        return None
    for record in part.records:
        origin = read_origin(record.headers).region if place.is_copy else region
        change: dict[str, Any] = dict([*changes_of(record.value, origin)[1]][place.change_index])
        if "steps" in change or change["change_id"] == CORRECTION_ID:  # no service wrote it
            return None
        traces = tuple(v.decode(errors="replace") for n, v in record.headers if n == HEADER)
        return LastWrite(origin, change["change_id"], record.record_time_ms, change, traces)
    return None
