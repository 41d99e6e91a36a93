"""Lets a node's publishers write and check at the same moments, so that they share requests."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from connectors.log import Log, PartitionOffsets, TopicPartition
from schemas.errors import LogError
from streams.state.merged.records import VERSION_HEADER
from transport.aio.pace import Pace
from transport.aio.shared_question import SharedQuestion

ROUND_S: Final = 0.04  # for the requests of a transaction
# Of the time between fetches. With all of it, a late round would make every later one late.
FOLLOWING_SHARE: Final = 0.75
PAUSE_FACTOR: Final = 8  # times the CPU that a partition's records took
PAUSE_MAX_S: Final = 1.0
GATHERING_S: Final = 0.01  # for the publishers whose checks are due together


class TopicCheck(NamedTuple):
    """What Kafka says about a published topic.

    Attributes:
        strays: What `Rounds.stray_keys` has found since, by partition and offsets.
    """

    topic_id: str
    offsets: Mapping[TopicPartition, PartitionOffsets | LogError]
    strays: dict[tuple[int, range], Mapping[bytes, int]]


class Rounds:
    """Spaces the rounds, so that applying keeps most of the CPU.

    The busier the node, the more changes go into one transaction, and of an entity into one record.

    Args:
        log_: The region's Kafka.
        topic: The one that is published.
        fetch_round_s: Time between the node's fetches. Waiting writers hurry those, but not these.

    Attributes:
        next_round: Returns to all its callers in one turn of the event loop, when a round begins.
    """

    def __init__(self, log_: Log, topic: str, fetch_round_s: float) -> None:
        self._log = log_
        self.topic = topic
        self._round_s = min(ROUND_S, 2 * fetch_round_s)
        self._least_s = FOLLOWING_SHARE * fetch_round_s
        self._pace = Pace(credit_s=2 * ROUND_S, pause_max_s=PAUSE_MAX_S)
        self._following = Pace(credit_s=2 * fetch_round_s)
        self.next_round = SharedQuestion(self._begin_round, gather=self._wait_for_pace)
        self._next_check = SharedQuestion(
            self._check_all, gather=lambda: asyncio.sleep(GATHERING_S)
        )
        self._checked: set[TopicPartition] = set()
        self._searching = asyncio.Lock()

    def spend(self, cpu_s: float) -> None:
        """Note what a partition's records took."""
        self._pace.add_pause(PAUSE_FACTOR * cpu_s)

    async def check(self, partitions: Iterable[int]) -> TopicCheck:
        """Ask about the topic and some partitions; raises `LogError`."""
        self._checked.update((self.topic, number) for number in partitions)
        return await self._next_check()

    async def stray_keys(
        self, check: TopicCheck, partition: int, offsets: range
    ) -> Mapping[bytes, int]:
        """As `Log.stray_keys`, but only once for all who have shared a check."""
        async with self._searching:
            if (partition, offsets) not in check.strays:
                keys = await self._log.stray_keys((self.topic, partition), offsets, VERSION_HEADER)
                check.strays[partition, offsets] = keys
        return check.strays[partition, offsets]

    async def _wait_for_pace(self) -> None:
        await self._following.wait()
        await self._pace.wait()

    async def _begin_round(self) -> None:
        self._following.add_pause(self._least_s)
        self._pace.add_round(self._round_s)

    async def _check_all(self) -> TopicCheck:
        partitions, self._checked = self._checked, set()
        topic_id = (await self._log.topic_ids([self.topic]))[self.topic]
        return TopicCheck(topic_id, await self._log.partition_offsets(partitions), {})
