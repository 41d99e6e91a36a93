"""Which region a Kafka cluster belongs to, for ever, and how many partitions its state has.

Nodes record both in `dwcp.region`, and writers learn them there.
"""

import contextlib
import json
from typing import Final

from connectors.broker_clock import STATE_TOPIC
from connectors.log import Log, NewRecord
from connectors.records import records_until
from schemas.access_errors import KafkaAccessError
from schemas.errors import ConfigError

REGION_TOPIC: Final = "dwcp.region"
PARTITIONS_KEY: Final = b"dwcp:partitions"


async def region_of(log_: Log) -> str:
    """Return the region that a cluster belongs to; empty while no node has started there.

    Raises:
        LogError: Kafka did not say.
    """
    start = (await log_.start_offsets(REGION_TOPIC))[0]
    end = (await log_.end_offsets(REGION_TOPIC))[0]
    found = await log_.read(REGION_TOPIC, 0, start, end)
    return (found.records[0].key or b"").decode() if found.records else ""


async def claim_region(log_: Log, region: str) -> None:
    """Make a cluster that of a region, unless it is already; the first claim counts.

    Raises:
        ConfigError: It belongs to another one.
        LogError: Kafka did not do its part.
    """
    if not await region_of(log_):
        await log_.append(REGION_TOPIC, 0, [NewRecord(region.encode(), b"{}")])
    check_owner(region, await region_of(log_))


async def recorded_partition_count(log_: Log) -> int | None:
    """Return the nodes' `state.partition_count`; None if their release records none."""
    starts, ends = await log_.start_offsets(REGION_TOPIC, [0]), await log_.end_offsets(REGION_TOPIC)
    count = None
    async for _, record in records_until(log_, REGION_TOPIC, starts, ends):
        if record.key == PARTITIONS_KEY:
            count = int(json.loads(record.value)["count"]) if record.value else None
    return count


async def record_partition_count(log_: Log, count: int) -> None:
    """Tell writers the count; only after `claim_region`, whose record must stay the first."""
    if await recorded_partition_count(log_) != count:
        value = json.dumps({"count": count}).encode()
        await log_.append(REGION_TOPIC, 0, [NewRecord(PARTITIONS_KEY, value)])


async def state_partition_count(log_: Log) -> int:
    """Return over how many partitions entities are spread; `dwcp.state` may have been given more.

    Raises:
        LogError: Kafka did not say.
    """
    count = len(await log_.end_offsets(STATE_TOPIC))
    return min(count, await recorded_partition_count(log_) or count)


async def visible_partition_count(log_: Log, topic: str) -> int:
    """Return how many partitions a topic uses, to a client that may not read `dwcp.region`."""
    count = len(await log_.end_offsets(topic))
    with contextlib.suppress(KafkaAccessError):
        if REGION_TOPIC in await log_.list_topics():
            return min(count, await recorded_partition_count(log_) or count)
    return count


def check_owner(region: str, owner: str) -> None:
    """Raise ConfigError unless a region may write into the cluster of `owner`."""
    if region != owner:
        remedy = (
            f"this Kafka cluster belongs to region {owner}: correct the region or the bootstrap "
            "servers"
        )
        raise ConfigError("region", region, remedy)
