"""Which region a Kafka cluster belongs to: to one, for ever. Nodes claim it, writers learn it."""

from typing import Final

from connectors.log import Log, NewRecord
from schemas.errors import ConfigError

REGION_TOPIC: Final = "dwcp.region"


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


def check_owner(region: str, owner: str) -> None:
    """Raise ConfigError unless a region may write into the cluster of `owner`."""
    if region != owner:
        remedy = (
            f"this Kafka cluster belongs to region {owner}: correct the region or the bootstrap "
            "servers"
        )
        raise ConfigError("region", region, remedy)
