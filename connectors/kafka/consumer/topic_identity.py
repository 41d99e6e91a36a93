"""Tells a group's offset in a topic from one in a deleted topic of the same name.

Kafka deletes the offsets with a topic. But commits go by name, so a late one lands in the new
topic. Our commits therefore have the topic's id in their metadata.
"""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from aiokafka import OffsetAndMetadata, errors

from connectors.kafka.cluster import Cluster
from connectors.kafka.errors import mapped
from connectors.kafka.protocol.error_codes import broker_error
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.topic_ids import may_be_same

_MISSING: Final = errors.UnknownTopicOrPartitionError.errno


class TopicIdentity(NamedTuple):
    """A topic of a cluster; `topic_id` is empty while Kafka does not show it."""

    cluster_id: str
    name: str
    topic_id: str

    def commit(self, offset: int) -> OffsetAndMetadata:
        """Return the commit of an offset in this topic."""
        return OffsetAndMetadata(offset, f"{self._place(offset)} {self.topic_id}")

    def is_outdated(self, commit: OffsetAndMetadata) -> bool:
        """Tell whether a commit was meant for an earlier topic."""
        place, _, topic_id = (commit.metadata or "").rpartition(" ")
        is_comparable = place == self._place(commit.offset) and topic_id and self.topic_id
        return bool(is_comparable) and not may_be_same(topic_id, self.topic_id)

    def _place(self, offset: int) -> str:
        """Mirrors copy metadata to other clusters and offsets, where the id says nothing."""
        return f"{self.cluster_id}/{self.name}@{offset}"


async def identify(cluster: Cluster, topics: Iterable[str]) -> dict[str, TopicIdentity]:
    """Ask a broker, and leave out the topics that it refuses to describe; raises `LogError`."""
    answer = await _describe(cluster, topics)
    return {
        name: TopicIdentity(answer.cluster_id or "", name, "" if code else topic_id.hex)
        for code, name, topic_id, *_ in answer.topics
        if code in (0, _MISSING)
    }


async def count_partitions(cluster: Cluster, topics: Iterable[str]) -> dict[str, int]:
    """Ask a broker, and leave out the topics that it does not show; raises `LogError`."""
    rows = (await _describe(cluster, topics)).topics
    return {name: len(partitions) for code, name, _, _, partitions, *_ in rows if not code}


async def _describe(cluster: Cluster, topics: Iterable[str]) -> Any:
    """Raise at a passing error, which does not say whether its topic exists."""
    with mapped("ask for topic ids"):
        answer = await cluster.ask_any(TopicQuestion([*topics]))
        for code, name, *_ in answer.topics:
            if code not in (0, _MISSING) and (error := broker_error(code, name)).retriable:
                raise error
    return answer
