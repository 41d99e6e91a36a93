"""Lets a node's publishers write and check at the same moments, so that they share requests."""

import asyncio
from collections.abc import Mapping
from typing import Final, NamedTuple

from connectors.log import Log, PartitionOffsets, TopicPartition
from schemas.errors import LogError
from streams.topics import MERGED
from transport.aio.pace import Pace
from transport.aio.shared_question import SharedQuestion

ROUND_S: Final = 0.04  # for the requests of a transaction
PAUSE_FACTOR: Final = 8  # times the CPU that a partition's records took
PAUSE_MAX_S: Final = 1.0
GATHERING_S: Final = 0.01  # for the publishers whose checks are due together


class TopicCheck(NamedTuple):
    """What Kafka says about `dwcp.merged`."""

    topic_id: str
    offsets: Mapping[TopicPartition, PartitionOffsets | LogError]


class Rounds:
    """Spaces the rounds, so that applying keeps most of the CPU.

    The busier the node, the more changes go into one transaction, and of an entity into one record.

    Attributes:
        next_round: Returns when the next round begins.
    """

    def __init__(self, log_: Log) -> None:
        self._log = log_
        self._pace = Pace(credit_s=2 * ROUND_S, pause_max_s=PAUSE_MAX_S)
        self.next_round = SharedQuestion(self._note_round, gather=self._pace.wait)
        self._next_check = SharedQuestion(
            self._check_all, gather=lambda: asyncio.sleep(GATHERING_S)
        )
        self._checked: set[TopicPartition] = set()

    def spend(self, cpu_s: float) -> None:
        """Note what a partition's records took."""
        self._pace.add_pause(PAUSE_FACTOR * cpu_s)

    async def check(self, partition: int) -> TopicCheck:
        """Ask about the topic and a partition; raises `LogError`."""
        self._checked.add((MERGED, partition))
        return await self._next_check()

    async def _note_round(self) -> None:
        self._pace.add_round(ROUND_S)

    async def _check_all(self) -> TopicCheck:
        partitions, self._checked = self._checked, set()
        topic_id = (await self._log.topic_ids([MERGED]))[MERGED]
        return TopicCheck(topic_id, await self._log.partition_offsets(partitions))
