"""What a writer knows of partitions: who leads them, and what they take."""

import asyncio
import contextlib
import math
from typing import Any, Final, NamedTuple

from aiokafka import TopicPartition, errors
from aiokafka.admin.config_resource import ConfigResourceType
from aiokafka.client import AIOKafkaClient
from aiokafka.protocol.admin import DescribeConfigsRequest

from schemas.errors import NoLeaderError, NotEnoughReplicasError, UnknownPartitionError

UNKNOWN_S: Final = 2.0  # all brokers hear of a new topic in less
FRESH_S: Final = 0.2  # least time between two questions about a topic
ANSWER_S: Final = 3.0  # for a broker to let us in
PAUSE_FACTOR: Final = 5  # a silent broker is left alone so many times as long as it made us wait
_SETTINGS: Final = ("max.message.bytes", "segment.bytes", "min.insync.replicas")


class _Limits(NamedTuple):
    batch_bytes: int = 0
    min_in_sync: int = 1
    asked_s: float = -math.inf


class Partitions:
    """Kafka is asked once, and again whenever what is known speaks against a write.

    Args:
        client: The writer's connections.
    """

    def __init__(self, client: AIOKafkaClient) -> None:
        self._client = client
        self._limits: dict[str, _Limits] = {}
        self._silent_until_s: dict[int | None, float] = {}  # by broker

    async def batch_limit(self, place: TopicPartition, wanted_bytes: int) -> int:
        """Return the size of the largest batch that a partition takes.

        Raises:
            UnknownPartitionError: It is not there.
            KafkaError: Kafka does not say.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + UNKNOWN_S
        while self._metadata(place) is None:
            await self._refresh(place.topic)
            if place.topic in self._client.cluster.unauthorized_topics:
                raise errors.TopicAuthorizationFailedError(place.topic)
            if self._metadata(place) is None:
                if loop.time() > deadline_s:
                    raise UnknownPartitionError(f"there is no {place.topic}/{place.partition}")
                await asyncio.sleep(FRESH_S)
        if wanted_bytes >= self._limits.get(place.topic, _Limits()).batch_bytes:
            await self._ask_again(place)
        return self._limits[place.topic].batch_bytes

    async def check(self, place: TopicPartition) -> None:
        """Raise why a partition takes no writes from us, if it does not."""
        if self.refusal(place):
            await self._ask_again(place)
        if refusal := self.refusal(place):
            raise refusal
        if not await self._is_reachable(self.leader(place)):
            raise NoLeaderError(f"the leader of {place.topic}/{place.partition} does not answer")

    def leader(self, place: TopicPartition) -> int | None:
        """Return the broker that leads a partition, if one does."""
        found = self._metadata(place)
        return None if found is None or found.leader == -1 else found.leader

    def refusal(self, place: TopicPartition) -> NoLeaderError | NotEnoughReplicasError | None:
        """Return why a partition takes no writes, as far as is known."""
        if self.leader(place) is None:
            return NoLeaderError(f"no broker leads {place.topic}/{place.partition}")
        found = self._metadata(place)
        needed = min(self._limits.get(place.topic, _Limits()).min_in_sync, len(found.replicas))
        if len(found.isr) < needed:
            return NotEnoughReplicasError(
                f"{place.topic}/{place.partition} has {len(found.isr)} in-sync replicas and needs "
                f"{needed}: bring its brokers back, or lower its min.insync.replicas"
            )
        return None

    def _metadata(self, place: TopicPartition) -> Any:
        known = self._client.cluster._partitions  # noqa: SLF001 - nothing public tells the replicas
        return known.get(place.topic, {}).get(place.partition)

    async def _refresh(self, topic: str) -> None:
        self._client.add_topic(topic)
        # A client that is closed meanwhile never answers.
        await asyncio.wait([self._client.force_metadata_update()], timeout=UNKNOWN_S)

    async def _is_reachable(self, broker: int | None) -> bool:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        if began_s >= self._silent_until_s.get(broker, began_s):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    if await self._client.ready(broker):
                        return True
            self._silent_until_s[broker] = loop.time() + PAUSE_FACTOR * (loop.time() - began_s)
        self._client.force_metadata_update()  # another one may lead by now
        return False

    async def _ask_again(self, place: TopicPartition) -> None:
        asked_s = self._limits.get(place.topic, _Limits()).asked_s
        if asyncio.get_running_loop().time() < asked_s + FRESH_S:
            return
        await self._refresh(place.topic)
        # The leader first: it is the one who refuses.
        brokers = (one.nodeId for one in self._client.cluster.brokers())
        for broker in sorted(brokers, key=lambda one: one != self.leader(place)):
            if await self._is_reachable(broker):
                self._limits[place.topic] = await self._ask_limits(broker, place.topic)
                return
        raise errors.KafkaConnectionError("no broker answers")

    async def _ask_limits(self, broker: int, topic: str) -> _Limits:
        request = DescribeConfigsRequest([(ConfigResourceType.TOPIC, topic, _SETTINGS)])
        ((code, text, _, _, entries),) = (await self._client.send(broker, request)).resources
        if code:
            raise errors.for_code(code)(f"settings of {topic}: {text}")
        found = {name: int(value) for name, value, *_ in entries}
        message_bytes = found["max.message.bytes"]
        return _Limits(
            min(message_bytes, found.get("segment.bytes", message_bytes)),
            found.get("min.insync.replicas", 1),
            asyncio.get_running_loop().time(),
        )
