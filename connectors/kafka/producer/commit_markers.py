"""Tells whether a commit got its markers, for a producer without READ on its topics.

The last stable offset shows a marker, unless another producer's open transaction holds it back.
Then we ask the coordinator. It skips a marker only while its own metadata has no leader for
the partition (KAFKA-20734), and each change of leader raises the leader epoch. So it has written
the marker if it reports the same leader epoch before the transaction and after its completion.
"""

import asyncio
from collections.abc import Collection, Mapping
from typing import Self

from aiokafka.client import CoordinationType

from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES, Address
from connectors.kafka.consumer.offsets import all_or_raise, last_stable_offsets
from connectors.kafka.producer.open_transactions import LATE_S, MARKERS_S, describe_transaction
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import TopicPartition
from schemas.errors import LogError


class CommitMarkers:
    """Checks the commits of one transactional id, until a leader or its coordinator changes."""

    def __init__(
        self,
        cluster: Cluster,
        transactional_id: str,
        coordinator: Address,
        leader_epochs: Mapping[TopicPartition, int],
    ) -> None:
        self._cluster = cluster
        self._transactional_id = transactional_id
        self._coordinator = coordinator
        self._leader_epochs = leader_epochs

    @classmethod
    async def watch(cls, cluster: Cluster, transactional_id: str, topics: Collection[str]) -> Self:
        """Note the leaders of these topics. Call it before the first transaction."""
        coordinator = await cluster.coordinator(CoordinationType.TRANSACTION, transactional_id)
        leader_epochs = await _leader_epochs(cluster, coordinator, topics)
        return cls(cluster, transactional_id, coordinator, leader_epochs)

    async def are_written(self, first_offsets: Mapping[TopicPartition, int]) -> bool:
        """Wait a moment for the markers of the last commit, whose records begin at these offsets.

        Returns:
            False if one is missing, or if that cannot be told.
        """
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            while not await self._are_written_now(first_offsets):
                waited_s = loop.time() - began_s
                if waited_s > LATE_S:
                    return False
                await asyncio.sleep(MARKERS_S + waited_s / 4)
        except (LogError, *FAILURES):
            return False
        return True

    async def _are_written_now(self, first_offsets: Mapping[TopicPartition, int]) -> bool:
        stable_offsets = all_or_raise(await last_stable_offsets(self._cluster, first_offsets))
        if any(stable_offsets[tp] == first for tp, first in first_offsets.items()):
            return False
        behind_others = [tp for tp, first in first_offsets.items() if stable_offsets[tp] < first]
        if not behind_others:
            return True
        # Before 3.0 Kafka describes no transaction, and skips no marker either.
        last = await describe_transaction(self._cluster, self._coordinator, self._transactional_id)
        if last is not None and last.state.is_ending:
            return False
        topics = {topic for topic, _ in behind_others}
        epochs = await _leader_epochs(self._cluster, self._coordinator, topics)
        return all(
            tp in epochs and epochs[tp] == self._leader_epochs.get(tp) for tp in behind_others
        )


async def _leader_epochs(
    cluster: Cluster, broker: Address, topics: Collection[str]
) -> dict[TopicPartition, int]:
    """Return the epochs of the partitions that have a leader, by one broker's metadata."""
    response = await cluster.ask(broker, TopicQuestion([*topics]))
    return {
        (topic, partition): epoch
        for _, topic, _, _, rows, *_ in response.topics
        for _, partition, leader, epoch, *_ in rows
        if leader >= 0
    }
