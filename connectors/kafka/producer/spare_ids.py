"""Lets the only writer of a name go on under a spare transactional id, and still be the only one.

A coordinator can write a transaction's markers and then fail to complete it. The id is *stuck*
until that coordinator restarts. Nobody can take it meanwhile, so nobody can fence its last owner.

Kafka fences only within one id. Across a name's ids, which have a fixed order, these rules do:

- A writer passes over an id only if it is stuck, and its last owner keeps these rules.
- Once it has an id, it waits for the transactions of the others, and notes their producer epochs.
- It commits only if, after its records are written, there is no new epoch and the ids that it
  passed over are still stuck. So a successor either waits for these records, or they are aborted.

The owner of the first id need not ask soon after its last commit: nobody can have seen its id stuck
for long enough. All ids of a name have one coordinator, so a broker that has been replaced, and
gives an outdated answer, cannot store the commit either.

A writer has to wait for the coordinator's restart if all spare ids are stuck or denied by ACLs, or
Kafka is older than 3.0. So it does if the stuck transaction's records have no marker, or it was
restoring an abort marker.
"""

import asyncio
import contextlib
import math
from collections.abc import Collection
from typing import Final, NamedTuple

from aiokafka import errors
from aiokafka.client import CoordinationType

from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES, Address
from connectors.kafka.producer.open_transactions import (
    describe_transactions,
    has_ended,
    open_transactions,
)
from connectors.kafka.producer.outcomes import Description, Purpose, TransactionState
from connectors.log import TopicPartition
from connectors.transactional_ids import id_beside
from schemas.errors import LogError, LogUnavailableError

# Nodes of different releases must agree on these three, and on the names of the ids.
SPARE_COUNT: Final = 63
STUCK_S: Final = 8.0  # for one transaction to complete, before its id is passed over
TRUSTED_S: Final = 6.0  # after a commit, in which the next needs no question

_PREPARING: Final = (TransactionState.PREPARE_ABORT, TransactionState.PREPARE_COMMIT)


class SupersededError(errors.ProducerFenced):  # type: ignore[misc]
    """Another id of the name has an owner, or may get one. Kafka would still grant the commit."""


class Sighting(NamedTuple):
    """Since when a process has known of a transaction that is decided but not complete."""

    description: Description
    since_s: float


class SpareIds:
    """One producer's view of the transactional ids of its name.

    Args:
        cluster: The producer's connections.
        name: The first id.
        sightings: By id; the producers of a process share them.

    Attributes:
        awaited: The other ids whose transactions had not ended at the last `take_over`.
    """

    def __init__(self, cluster: Cluster, name: str, sightings: dict[str, Sighting]) -> None:
        self.awaited: list[str] = []
        self._names = [name, spare_id(name, 1)]
        self._cluster = cluster
        self._sightings = sightings
        self._stuck: dict[str, Description] = {}
        self._epochs: dict[str, tuple[int, int]] = {}  # of the other ids, with their producer ids
        self._is_described = False  # not before Kafka 3.0
        self._trusted_until_s = -math.inf
        self._trusted_at_break = 0

    @property
    def own(self) -> str:
        """The id that the producer has, or should try next."""
        return self._names[len(self._stuck)]

    @property
    def awaits_stuck(self) -> bool:
        """Whether the first awaited id is stuck, so that nobody can restore its lost marker."""
        return bool(self.awaited) and self.awaited[0] in self._stuck

    async def pass_over(self, coordinator: Address) -> bool:
        """Move `own` past the ids that are stuck; tell whether it has moved."""
        blocked, asked_s = self.own, asyncio.get_running_loop().time()
        with contextlib.suppress(LogError, *FAILURES):  # no spare helps while a leader is missing
            descriptions = await self._describe(coordinator)
            while len(self._stuck) < SPARE_COUNT and (last := descriptions.get(self.own)):
                if last.purpose is Purpose.OTHER or not await self._is_stuck(last, asked_s):
                    break
                spare = self._names[len(self._stuck) + 1]
                # This raises if the ACLs do not cover the spare.
                await self._cluster.coordinator(CoordinationType.TRANSACTION, spare)
                self._stuck[self.own] = last
        return self.own != blocked

    async def take_over(self, coordinator: Address, partitions: Collection[TopicPartition]) -> None:
        """Note the state of the other ids, after taking one. Repeat it while any is `awaited`.

        Raises:
            LogUnavailableError: An id that was passed over is no longer stuck.
        """
        self.trust_from(asyncio.get_running_loop().time())
        others = await self._describe(coordinator)
        self._is_described = others.pop(self.own, None) is not None
        if not self._stuck.items() <= others.items():
            raise LogUnavailableError(f"a transaction of {self._names[0]} has just ended; retry")
        self._epochs = _epochs(others)
        transactions = await open_transactions(self._cluster, partitions) if others else []
        open_ids = {transaction.producer_id for transaction in transactions}
        self.awaited = [
            name
            for name, last in others.items()
            if last.producer_id in open_ids or await self._is_in_progress(name, last)
        ]

    async def check(self, coordinator: Address) -> None:
        """Raise `SupersededError` unless the records that are written by now may be committed."""
        is_recent = asyncio.get_running_loop().time() < self._trusted_until_s
        # The clock of a suspended machine may stand still while the coordinator restarts.
        is_unbroken = self._cluster.connections.break_count == self._trusted_at_break
        if is_recent and is_unbroken and not self._stuck:
            return
        others = await self._describe(coordinator)
        if others.pop(self.own, None) is None and self._is_described:
            raise SupersededError  # a refused question does not show that there is no successor
        # An id that nobody uses expires, by default after a week.
        new_epochs = _epochs(others).items() - self._epochs.items()
        if new_epochs or not self._stuck.items() <= others.items():
            raise SupersededError

    def trust_from(self, moment_s: float) -> None:
        """Note a moment at which the producer had no successor, and its id was not stuck."""
        self._trusted_until_s = moment_s + TRUSTED_S
        self._trusted_at_break = self._cluster.connections.break_count

    async def _is_in_progress(self, name: str, last: Description) -> bool:
        if last.state in _PREPARING and name not in self._stuck:
            return not await has_ended(self._cluster, last.producer_id, last.partitions)
        return last.state in (TransactionState.ONGOING, TransactionState.OTHER)

    async def _is_stuck(self, last: Description, asked_s: float) -> bool:
        sighting = self._sightings.get(self.own)
        if sighting is None or sighting.description != last or asked_s < sighting.since_s + STUCK_S:
            return False
        return await has_ended(self._cluster, last.producer_id, last.partitions)

    async def _describe(self, coordinator: Address) -> dict[str, Description]:
        """Ask as far as an id that does not exist: nobody can have passed over that."""
        while True:
            count = len(self._names)
            names = [self.own, *(name for name in self._names if name != self.own)]
            descriptions = await describe_transactions(self._cluster, coordinator, names)
            if self._names[count - 1] not in descriptions or count > SPARE_COUNT:
                break
            more = range(len(self._names), 2 * count)
            self._names += [spare_id(self._names[0], number) for number in more]
        now_s = asyncio.get_running_loop().time()
        for name, last in descriptions.items():
            if last.state not in _PREPARING:
                self._sightings.pop(name, None)
            elif name not in self._sightings or self._sightings[name].description != last:
                self._sightings[name] = Sighting(last, now_s)
        return descriptions


def spare_id(name: str, number: int) -> str:
    """Return a further id of a name, which has the same coordinator."""
    return id_beside(name, f"{name}.spare-{number}-")


def _epochs(descriptions: dict[str, Description]) -> dict[str, tuple[int, int]]:
    return {name: (last.producer_id, last.epoch) for name, last in descriptions.items()}
