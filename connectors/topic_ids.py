"""What stands for the id of a topic that has none."""

from typing import Final

# Before Kafka 2.8, or while `inter.broker.protocol.version` is lower. Such a topic is known only by
# its name, so equal ids do not prove that it was not recreated.
NO_TOPIC_ID: Final = "0" * 32
