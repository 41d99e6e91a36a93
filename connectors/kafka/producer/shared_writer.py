"""Writes one transaction for several writers, unless one of them is fenced: `shared_transactions`.

A successor that cannot use the takeover id takes only the partition's id: see `announce_takeover`.
So the writer also asks each owner's coordinator. That answer comes from memory, and a broker that
is cut off from the controller does not know that it has been replaced. Kafka replaces it only after
`broker.session.timeout.ms`, by default 9 s. So an owner shares only for `writer.SHARING_S` after a
commit of its own.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import cached_property
from typing import Any, Final, TypeVar, cast

from aiokafka import errors
from aiokafka.client import CoordinationType

from connectors.errors import NotSharedError, TransactionAbortedError
from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.connections import FAILURES, Address, Lane, gather_or_cancel
from connectors.kafka.errors import is_transient
from connectors.kafka.producer.open_transactions import describe_transaction, describe_transactions
from connectors.kafka.producer.outcomes import Description, TransactionState
from connectors.kafka.producer.transactions import Transactions
from connectors.kafka.producer.writer import KafkaWriter, QueuedWrite
from connectors.kafka.protocol.error_codes import raise_for
from connectors.kafka.protocol.requests import InitProducerId
from connectors.log import Append, AtomicWriter, TopicPartition
from connectors.patience import Patience
from connectors.stalls import stall_timeout
from schemas.errors import LogError, NoLeaderError, NotEnoughReplicasError, OutcomeUnknownError

STALLED_S: Final = 0.25  # then no append waits for the transaction that is under way
OPEN_S_MAX: Final = 2.0  # an open transaction holds up the readers of all its partitions
ABORT_S: Final = 1.0  # after that, the broker's timeout has to abort it
_STALLED: Final = "the last shared transaction has not ended yet"

_T = TypeVar("_T")


class KafkaSharedWriter(KafkaWriter):
    """See `SharedWriter`."""

    _owners: Collection[KafkaWriter] = ()  # of the transaction that is under way
    _is_stalled = False
    _takeover_id = ""
    _takeover_epoch: tuple[int, int] | None = None  # with its producer id; None for an unused id
    _noted_s = -math.inf  # when that epoch was known

    @cached_property
    def _patience(self) -> Patience:
        return Patience(OPEN_S_MAX)

    async def follow_takeovers(self, takeover_id: str) -> None:
        """Note the epoch of the takeover id; any later one fences this writer."""
        self._takeover_id = takeover_id
        # This raises if the ACLs deny the id, which would otherwise pass for an unused one.
        await self.transactional.cluster.coordinator(CoordinationType.TRANSACTION, takeover_id)
        self._takeover_epoch = _epoch_of((await self._describe_beside([])).get(takeover_id))
        self._noted_s = asyncio.get_running_loop().time()

    async def append_for(self, appends: Sequence[tuple[AtomicWriter, Append]]) -> list[list[int]]:
        """See `SharedWriter`."""
        owners = [cast("KafkaWriter", owner) for owner, _ in appends]
        if self._takeover_id and not all(map(self._has_committed_since_noting, owners)):
            raise NotSharedError("an owner has not committed since the shared writer was opened")
        try:
            return await self._enqueue([append for _, append in appends], owners)
        except (NotSharedError, OutcomeUnknownError):
            raise
        except LogError as error:
            raise TransactionAbortedError(str(error)) from error

    def _has_committed_since_noting(self, owner: KafkaWriter) -> bool:
        return owner.transactional.committed_s > self._noted_s

    def _check_open(self) -> None:
        if self._is_stalled:
            raise NotSharedError(_STALLED)
        if self._failure is not None:  # its outcome may be unknown, but not that of a later append
            raise TransactionAbortedError(str(self._failure))
        super()._check_open()

    async def _commit_group(self, group: list[QueuedWrite]) -> None:
        self._owners = {owner for write in group for owner in write.owners}
        owners: dict[TopicPartition, list[KafkaWriter]] = {}
        for write in group:
            for part, owner in zip(write.parts, write.owners, strict=True):
                owners.setdefault(part.place, []).append(owner)
        for tp, some in owners.items():
            self.ends.continue_from([owner.ends for owner in some], tp)
        timer = asyncio.get_running_loop().call_later(STALLED_S, self._turn_away_waiting)
        await super()._commit_group(group)
        timer.cancel()
        self._is_stalled = False
        for tp, some in owners.items():
            for owner in some:
                if self._failure is None:
                    owner.ends.continue_from([self.ends], tp)
                else:  # aborted records may take the offsets of lost ones
                    owner.ends.doubt(tp)

    def _turn_away_waiting(self) -> None:
        self._is_stalled = True
        self._fail_waiting(NotSharedError(_STALLED))

    async def _transact(
        self,
        partitions: Collection[TopicPartition],
        write: Callable[[], Awaitable[_T]],
        *_: Any,
        **__: Any,
    ) -> _T:
        """Raise `OutcomeUnknownError` exactly if a commit may have been asked for."""
        is_ending = False
        try:
            async with self._turn:
                result = await self._write_or_abort(partitions, write)
                is_ending = True
                async with stall_timeout(self._append_timeout_s):
                    await self._commit()
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - raised as ours
            kind = OutcomeUnknownError if is_ending else TransactionAbortedError
            self._failure = kind(str(self._our_error(error, is_ending=is_ending)))
            raise self._failure from None
        self.transactions += 1
        return result

    async def _commit(self) -> None:
        """Kafka grants a repeated commit only when all partitions have taken their markers."""
        while True:
            with contextlib.suppress(NoLeaderError, NotEnoughReplicasError):
                return await self.transactional.end(commit=True)
            if await self._is_commit_decided():
                return None

    async def _is_commit_decided(self) -> bool:
        producer, found = self.transactional, None
        if producer.coordinator is not None:
            with contextlib.suppress(*FAILURES):
                address = producer.coordinator
                found = await describe_transaction(producer.cluster, address, producer.name)
        decided = (TransactionState.PREPARE_COMMIT, producer.producer_id, producer.epoch)
        return found is not None and found[:3] == decided

    async def _write_or_abort(
        self, partitions: Collection[TopicPartition], write: Callable[[], Awaitable[_T]]
    ) -> _T:
        # With one broker, the partitions' own writers would only wait for the same leader.
        is_spread = len(self.transactional.cluster.brokers) > 1
        has_begun = False
        try:
            async with self._patience.timeout() if is_spread else asyncio.timeout(OPEN_S_MAX):
                await self.transactional.begin(partitions, is_patient=False)
                has_begun = True
                result = await write()
                await self._check_owners()
        except (LogError, *FAILURES):
            if has_begun:  # before that, it may be restoring the lost marker of a commit
                with contextlib.suppress(LogError, *FAILURES):
                    async with asyncio.timeout(ABORT_S):
                        await self.transactional.end(commit=False)
            raise
        return result

    async def _check_owners(self) -> None:
        by_coordinator: dict[Address, list[Transactions]] = {self._coordinator: []}
        for producer in (owner.transactional for owner in self._owners):
            if producer.coordinator is None:
                raise errors.NotCoordinatorError(producer.name)
            by_coordinator.setdefault(producer.coordinator, []).append(producer)
        await gather_or_cancel(self._check_at(*item) for item in by_coordinator.items())

    async def _check_at(self, coordinator: Address, producers: list[Transactions]) -> None:
        names = [producer.name for producer in producers]
        if coordinator == self._coordinator:
            descriptions = await self._describe_beside(names)
            if _epoch_of(descriptions.get(self._takeover_id)) != self._takeover_epoch:
                raise errors.ProducerFenced
        else:
            cluster = self.transactional.cluster
            descriptions = await describe_transactions(cluster, coordinator, names)
        for producer in producers:
            if _epoch_of(descriptions.get(producer.name)) != (producer.producer_id, producer.epoch):
                raise errors.ProducerFenced
            await producer.check_spares(coordinator)

    @property
    def _coordinator(self) -> Address:
        assert self.transactional.coordinator is not None, "it has granted our last request"
        return self.transactional.coordinator

    async def _describe_beside(self, names: Sequence[str]) -> dict[str, Description]:
        """Ask our own coordinator about the takeover id, and about some others."""
        own = self.transactional
        all_names = [own.name, *filter(None, [self._takeover_id]), *names]
        descriptions = await describe_transactions(own.cluster, self._coordinator, all_names)
        if own.name not in descriptions:  # a refusal must not pass for an unused takeover id
            raise LogError(f"Kafka does not describe the transactional id {own.name}")
        return descriptions


async def announce_takeover(
    cluster: Cluster, takeover_id: str, timeout_ms: int, shared_ids: Sequence[str]
) -> dict[str, frozenset[TopicPartition]]:
    """See `Log`; it tries until it is cancelled."""
    if not (await cluster.capabilities()).has_transaction_list:  # nobody shares on such brokers
        return {}
    request = InitProducerId(takeover_id, timeout_ms, -1, -1, {})
    while True:
        try:
            coordinator = await cluster.coordinator(CoordinationType.TRANSACTION, takeover_id)
            raise_for((await cluster.ask(coordinator, request, Lane.ADMIN)).error_code, takeover_id)
            found = await describe_transactions(cluster, coordinator, [takeover_id, *shared_ids])
        except errors.TransactionalIdAuthorizationFailed:  # then no shared writer opens
            return {}
        except FAILURES as error:
            if not is_transient(error):
                raise
            await asyncio.sleep(RETRY_S)
        else:
            ongoing = TransactionState.ONGOING
            return {name: last.partitions for name, last in found.items() if last.state is ongoing}


def _epoch_of(description: Description | None) -> tuple[int, int] | None:
    return description and (description.producer_id, description.epoch)
