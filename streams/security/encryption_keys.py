"""What an operator does to the keys by which entities are encrypted."""

from typing import Final, NamedTuple

from connectors.encryption import KEYS_TOPIC, Encryption
from connectors.log import Log, TopicDescription
from streams.topics import SETTINGS, TopicSettings, topic_specs

SEGMENT_HOURS: Final = 168  # Kafka deletes whole segments, and closes one within a week


class DestroyedKeys(NamedTuple):
    """How many keys were destroyed (None without a master key), and how many are unreadable."""

    keys: int | None
    unread: int
    offset: int


async def destroy_keys(log_: Log, encryption: Encryption | None, subject: str) -> DestroyedKeys:
    """Destroy a subject's keys in all regions, as far as this node can read them."""
    if encryption is None:
        has_topic = await log_.inspect_topics([KEYS_TOPIC])  # not where a node only mirrors
        return DestroyedKeys(None, (await log_.end_offsets(KEYS_TOPIC))[0] if has_topic else 0, 0)
    count, offset = await encryption.destroy(subject)
    return DestroyedKeys(count, encryption.read_again(), offset)


async def rewrap_keys(log_: Log, encryption: Encryption) -> int:
    """Store the node's keys, also lost ones, under the newest master key; return their number."""
    # A restart would create a deleted topic too, but forget the keys.
    existing = await log_.inspect_topics([KEYS_TOPIC, SETTINGS])
    if KEYS_TOPIC not in existing and isinstance(model := existing.get(SETTINGS), TopicDescription):
        specs = topic_specs(TopicSettings(1, model.replication_factor))
        await log_.create_topics([spec for spec in specs if spec.name == KEYS_TOPIC])
    return await encryption.rewrap()
