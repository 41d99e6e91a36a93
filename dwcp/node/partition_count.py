"""Tells partitions that somebody added from a wrong `state.partition_count`."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

import structlog

from connectors.log import Log, TopicSpec
from connectors.regions import recorded_partition_count
from schemas.errors import ConfigError
from streams.topics import MIRROR, REGION, REPLICA, SNAPSHOTS, STATE

log = structlog.get_logger(__name__)

_SIBLINGS: Final = frozenset({STATE, REPLICA, SNAPSHOTS, MIRROR})


async def allow_surplus(
    log_: Log, specs: list[TopicSpec], count: int, existing: Collection[str]
) -> list[TopicSpec]:
    """Return the specs with the partitions that topics have, if `count` of them are in use.

    Raises:
        ConfigError: Topics have grown, and it is not the count that was in use.
        LogError: Kafka did not say.
    """
    ends = await _end_offsets(log_, [spec.name for spec in specs if spec.name in existing])
    if not ends:
        return specs
    recorded = await recorded_partition_count(log_) if REGION in existing else None
    fewest, owned = min(map(len, ends.values())), _owned_count(ends)
    if count != owned == recorded and max(map(len, ends.values())) > owned:
        remedy = f"entities cannot change partition: set it to {owned}, also if topics have more"
        raise ConfigError("state.partition_count", count, remedy)
    if count < owned or count not in (recorded, owned or fewest):
        return specs
    grown = {name: len(offsets) for name, offsets in ends.items() if len(offsets) > count}
    for name, found in grown.items():
        log.warning("topic.grown", topic=name, found=found, used=count)
    return [replace(s, partition_count=grown.get(s.name, s.partition_count)) for s in specs]


async def count_in_use(log_: Log) -> int | None:
    """Return the count that a region has; None if it is new. Raises `LogError`."""
    existing = await log_.list_topics()
    if REGION in existing and (recorded := await recorded_partition_count(log_)):
        return recorded
    ends = await _end_offsets(log_, existing)  # releases before 0.4.0 recorded none
    return _owned_count(ends) or min(map(len, ends.values()), default=None)


async def _end_offsets(log_: Log, names: Collection[str]) -> dict[str, dict[int, int]]:
    return {name: await log_.end_offsets(name) for name in names if name in _SIBLINGS}


def _owned_count(ends: Mapping[str, Mapping[int, int]]) -> int:
    """Every partition that a node has ever owned has a record in `dwcp.snapshots`."""
    return max((number + 1 for number, end in ends.get(SNAPSHOTS, {}).items() if end), default=0)
