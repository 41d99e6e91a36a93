"""What stands for the id of a topic that has none."""

from typing import Final

# Before Kafka 2.8, or while `inter.broker.protocol.version` is lower. Such a topic is known only by
# its name, so equal ids do not prove that it was not recreated.
NO_TOPIC_ID: Final = "0" * 32


def may_be_same(stored_id: str, present_id: str) -> bool:
    """Tell whether two ids of one name may mean one topic; a missing topic's id is empty.

    An upgrade gives ids to existing topics, and a rollback hides them again.
    """
    ids = (stored_id, present_id)
    return stored_id == present_id or (NO_TOPIC_ID in ids and all(ids))
