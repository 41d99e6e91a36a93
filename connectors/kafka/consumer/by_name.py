"""The checks that a fetch by topic name leaves out, as requests of their own."""

from collections.abc import Collection, Mapping

from connectors.kafka.cluster import Cluster, Leader
from connectors.kafka.connections import Address
from connectors.kafka.consumer.offsets import Leaders, ask_leaders, compare, epoch_ends
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import EpochOffset, TopicPartition
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogError


def is_by_name(cluster: Cluster, topic_ids: Collection[str]) -> bool:
    """Tell whether a fetch of these topics names them, so that the broker checks no id or epoch."""
    return NO_TOPIC_ID in topic_ids or not cluster.connections.capabilities.has_fetch_by_id


async def confirming_leaders(
    cluster: Cluster, positions: Mapping[TopicPartition, EpochOffset]
) -> dict[TopicPartition, Leader | LogError]:
    """Return each partition's leader if its log still has the position, or else why not."""

    async def ask(address: Address, leaders: Leaders) -> dict[TopicPartition, Leader | LogError]:
        ends = await epoch_ends(cluster, address, leaders, positions)
        return {
            tp: end if isinstance(end, LogError) else compare(tp, positions[tp], end) or leaders[tp]
            for tp, end in ends.items()
        }

    return await ask_leaders(cluster, positions, ask)


async def ids_at(cluster: Cluster, address: Address, topics: Collection[str]) -> dict[str, str]:
    """Ask the broker that has just been fetched from; others may not know of a deletion yet."""
    rows = (await cluster.ask(address, TopicQuestion([*topics]))).topics if topics else ()
    return {name: topic_id.hex for code, name, topic_id, *_ in rows if not code}
