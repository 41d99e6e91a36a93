"""Finds the leaders of a reader's partitions, and notices followers that fall out of sync."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from connectors.errors import (
    TopicIdChangedError,
)
from connectors.kafka.cluster import Cluster, Leader
from connectors.kafka.connections import FAILURES
from connectors.kafka.consumer.by_name import confirming_leaders, is_by_name
from connectors.kafka.consumer.followed import Followed, FollowedPartitions
from connectors.kafka.consumer.offsets import outdated_leader
from connectors.kafka.errors import leader_error
from connectors.log import EpochOffset, TopicPartition
from connectors.retries import backoff_s
from schemas.errors import LogError, UnknownPartitionError

RETRY_S: Final = 0.2
REPLICAS_S: Final = 5.0  # between checks that the followers which are read are in sync


class LeaderFinder:
    """Its coroutines run until cancelled.

    Args:
        cluster: The reader's connections.
        followed: The reader's partitions.
        missing_s: After how long a partition that Kafka does not know counts as deleted.
        on_found: Told when a partition can be fetched now.
    """

    def __init__(
        self,
        cluster: Cluster,
        followed: FollowedPartitions,
        missing_s: float,
        on_found: Callable[[], None],
    ) -> None:
        self._cluster = cluster
        self._followed = followed
        self._missing_s = missing_s
        self._on_found = on_found

    async def find_leaders(self) -> None:
        """Look up the partitions that have no leader, while the others are fetched."""
        failure_count = 0
        while True:
            await self._followed.needs_leaders.wait()
            self._followed.needs_leaders.clear()
            lost = {tp: f for tp, f in self._followed.items() if not (f.leader or f.has_ended)}
            is_retry = any(followed.error for followed in lost.values())
            try:
                await self._cluster.refresh(topic for topic, _ in lost)
            except FAILURES as error:
                failure_count += 1
                for tp, followed in lost.items():
                    self._followed.retry(tp, followed, leader_error(tp, error))
            else:
                failure_count = 0
                await self._assign_leaders(lost)
            if is_retry:
                await asyncio.sleep(max(RETRY_S, backoff_s(failure_count)))

    async def _assign_leaders(self, lost: Mapping[TopicPartition, Followed]) -> None:
        """Where fetches will not reveal truncation, a leader has to confirm the position first."""
        positions = {}
        for tp, followed in lost.items():
            if self._followed.get(tp) is followed and (leader := self._leader_of(tp, followed)):
                epoch = followed.leader_epoch
                if (
                    epoch is not None
                    and epoch < leader.epoch
                    and is_by_name(self._cluster, (leader.topic_id,))
                ):
                    positions[tp] = EpochOffset(followed.offset, epoch)
                else:
                    self._assign(followed, leader)
        for tp, confirming in (await confirming_leaders(self._cluster, positions)).items():
            if self._followed.get(tp) is not (followed := lost[tp]):
                continue
            if isinstance(confirming, LogError):
                self._followed.fail(tp, followed, confirming)
            elif self._leader_of(tp, followed) == confirming:
                self._assign(followed, confirming)
            else:
                self._followed.needs_leaders.set()

    def _leader_of(self, tp: TopicPartition, followed: Followed) -> Leader | None:
        """Return a partition's leader, or fail the partition."""
        leader, topic = self._cluster.leader(tp), self._cluster.topics.get(tp[0])
        now_s = asyncio.get_running_loop().time()
        is_missing = isinstance(leader, UnknownPartitionError)
        followed.missing_since_s = (followed.missing_since_s or now_s) if is_missing else None
        if topic and not topic.error_code and followed.topic_id not in ("", topic.topic_id):
            self._followed.end(
                tp, followed, TopicIdChangedError(tp[0], followed.topic_id, topic.topic_id)
            )
        elif isinstance(leader, LogError):
            if now_s - (followed.missing_since_s or now_s) > self._missing_s:
                self._followed.end(tp, followed, leader)
            else:
                self._followed.fail(tp, followed, leader)
        elif followed.leader_epoch is not None and 0 <= leader.epoch < followed.leader_epoch:
            self._followed.retry(tp, followed, outdated_leader(tp, followed.leader_epoch))
        else:
            return leader
        return None

    def _assign(self, followed: Followed, leader: Leader) -> None:
        followed.leader, followed.topic_id, followed.fetch = leader, leader.topic_id, None
        self._on_found()

    async def watch_replicas(self) -> None:
        """A follower that has lost its leader goes on answering that there is nothing new."""
        while True:
            await asyncio.sleep(REPLICAS_S)
            read = {tp: f for tp, f in self._followed.items() if f.replica}
            try:
                topics = await self._cluster.refresh(t for t, _ in read) if read else {}
            except FAILURES:
                topics = {}
            for (topic, number), followed in read.items():
                partition = topics[topic].partitions.get(number) if topic in topics else None
                if followed.replica and not (
                    partition and followed.replica[0] in partition.in_sync
                ):
                    self._followed.look_up(followed)
