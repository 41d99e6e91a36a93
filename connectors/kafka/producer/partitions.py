"""What a writer knows of partitions: whether they take writes, and how large a batch."""

import asyncio
import copy
import math
from typing import Final, NamedTuple

from connectors.errors import TopicIdChangedError, for_partition
from connectors.kafka.admin.topic_settings import describe_settings
from connectors.kafka.cluster import Cluster, Leader
from connectors.kafka.coalescer import Coalescer
from connectors.kafka.connections import FAILURES, Address, Lane
from connectors.kafka.errors import leader_error
from connectors.log import TopicPartition
from schemas.errors import LogError, NoLeaderError, NotEnoughReplicasError, UnknownPartitionError

UNKNOWN_S: Final = 2.0  # all brokers hear of a new topic in less
FRESH_S: Final = 0.2  # least time between two questions about a topic
ANSWER_S: Final = 3.0  # for a broker to let us in
PAUSE_FACTOR: Final = 5  # a silent broker is not waited for, so many times as long as it was
UNTOLD_BYTES: Final = 1 << 30  # if a cluster does not name its limit; it will refuse what is over
_SETTINGS: Final = ("max.message.bytes", "segment.bytes", "min.insync.replicas")


class _Limits(NamedTuple):
    batch_bytes: int = 0
    min_in_sync: int = 1
    asked_s: float = -math.inf


class Partitions:
    """Kafka is asked once, and again whenever what is known speaks against a write.

    Args:
        cluster: The writer's connections.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._limits: dict[str, _Limits] = {}
        self._silent: dict[Address, tuple[float, Exception]] = {}  # until when, and why
        self._reload = Coalescer(self._load)

    def known_limit(self, tp: TopicPartition, topic_id: str) -> int:
        """Return the batch limit of a partition of the topic with this id; 0 if that is unknown."""
        topic = self._cluster.topics.get(tp[0])
        is_known = topic is not None and topic.topic_id == topic_id and tp[1] in topic.partitions
        return self._known(tp).batch_bytes if is_known else 0

    def known_topic_id(self, topic: str) -> str:
        """Return a topic's id as of the last refresh; empty if that is unknown."""
        metadata = self._cluster.topics.get(topic)
        return metadata.topic_id if metadata else ""

    def is_writable(self, tp: TopicPartition) -> bool:
        """Tell whether `check` would pass without a request."""
        if not self._cluster.is_fresh(tp[0]) or tp[0] not in self._limits or self.refusal(tp):
            return False
        address = self._cluster.topics[tp[0]].partitions[tp[1]].leader
        return address is not None and self._cluster.connections.is_connected(address, Lane.RECORDS)

    async def batch_limit(self, tp: TopicPartition, wanted_bytes: int) -> int:
        """Return the size of the largest batch that a partition takes.

        Raises:
            UnknownPartitionError: It is not there.
            LogError, KafkaError: Kafka does not say.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + UNKNOWN_S
        while True:
            try:
                if self._absence(tp) or wanted_bytes >= self._known(tp).batch_bytes:
                    await self._ask_again(tp)
                if absence := self._absence(tp):
                    raise absence
                return self._known(tp).batch_bytes
            except UnknownPartitionError:
                if loop.time() > deadline_s:
                    raise
                await asyncio.sleep(FRESH_S)

    async def topic_id(self, tp: TopicPartition, expected_id: str) -> str:
        """Return a topic's id; raises `TopicIdChangedError` if another one is expected."""
        topic = self._cluster.topics.get(tp[0])
        if topic is None or expected_id not in ("", topic.topic_id):
            await self._cluster.refresh([tp[0]])
        if absence := self._absence(tp):
            raise absence
        actual_id = self._cluster.topics[tp[0]].topic_id
        if expected_id not in ("", actual_id):
            raise for_partition(TopicIdChangedError(tp[0], expected_id, actual_id), tp)
        return actual_id

    async def check(self, tp: TopicPartition) -> None:
        """Raise why a partition takes no writes from us, if it does not."""
        await self._cluster.ensure([tp[0]])
        if self.refusal(tp):
            await self._ask_again(tp)
        if refusal := self.refusal(tp):
            raise refusal
        leader = self._cluster.leader(tp)
        assert isinstance(leader, Leader), "else there is a refusal"
        if failure := await self._connect(leader.address):
            self._cluster.doubt([tp[0]])  # another broker may lead by now
            raise leader_error(tp, failure)

    def refusal(self, tp: TopicPartition) -> LogError | None:
        """Return why a partition takes no writes, as far as is known."""
        if isinstance(leader := self._cluster.leader(tp), LogError):
            return leader
        partition = self._cluster.topics[tp[0]].partitions[tp[1]]
        needed = min(self._known(tp).min_in_sync, partition.replica_count)
        if partition.in_sync_count >= needed:
            return None
        text = (
            f"{tp[0]}/{tp[1]} has {partition.in_sync_count} in-sync replicas and needs "
            f"{needed}: bring its brokers back, or lower its min.insync.replicas"
        )
        return for_partition(NotEnoughReplicasError(text), tp)

    def close(self) -> None:
        """Stop the requests in flight."""
        self._reload.cancel()

    def _known(self, tp: TopicPartition) -> _Limits:
        return self._limits.get(tp[0]) or _Limits()

    def _absence(self, tp: TopicPartition) -> LogError | None:
        """Return why there is no metadata of a partition."""
        leader = self._cluster.leader(tp)
        return None if isinstance(leader, Leader | NoLeaderError) else leader

    async def _connect(self, address: Address) -> Exception | None:
        """Return why a broker does not let us in."""
        loop = asyncio.get_running_loop()
        began_s, connections = loop.time(), self._cluster.connections
        is_paused = address in self._silent and began_s < self._silent[address][0]
        if is_paused and not connections.is_connected(address, Lane.RECORDS):
            connections.replace(address, Lane.RECORDS)  # so that its return ends the pause
            return self._silent[address][1]
        try:
            async with asyncio.timeout(ANSWER_S):
                await connections.connect(address, Lane.RECORDS)
        except FAILURES as error:
            self._silent[address] = (loop.time() + PAUSE_FACTOR * (loop.time() - began_s), error)
            return self._silent[address][1]
        return None

    async def _ask_again(self, tp: TopicPartition) -> None:
        if asyncio.get_running_loop().time() >= self._known(tp).asked_s + FRESH_S:
            failures = await self._reload([tp[0]])
            if failure := failures.get(tp[0]):
                raise self._absence(tp) or for_partition(copy.copy(failure), tp)

    async def _load(self, topics: list[str]) -> dict[str, LogError]:
        await self._cluster.refresh(topics)
        failures = {}
        for topic, settings in (await describe_settings(self._cluster, topics, _SETTINGS)).items():
            if isinstance(settings, LogError):
                failures[topic] = settings
                continue
            message_bytes = int(settings.effective.get("max.message.bytes", UNTOLD_BYTES))
            segment_bytes = int(settings.effective.get("segment.bytes", message_bytes))
            self._limits[topic] = _Limits(
                min(message_bytes, segment_bytes, self._cluster.request_bytes_max),
                int(settings.effective.get("min.insync.replicas", 1)),
                asyncio.get_running_loop().time(),
            )
        return failures
