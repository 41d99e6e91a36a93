"""Writes one transaction for several writers, unless one of them is fenced: `shared_transactions`.

It asks their coordinators with DescribeTransactions, which a broker answers from memory. A broker
that is cut off from the controller does not know that it has been replaced, and could miss a
successor. Kafka replaces it only after `broker.session.timeout.ms`, by default 9 s. So a writer
can share only for `writer.SHARING_S` after its coordinator has last stored a commit.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import cached_property
from typing import Any, Final, TypeVar, cast

from aiokafka import errors

from connectors.errors import TransactionAbortedError
from connectors.kafka.connections import FAILURES, Address, gather_or_cancel
from connectors.kafka.producer.open_transactions import describe_transaction
from connectors.kafka.producer.outcomes import TransactionState
from connectors.kafka.producer.transactions import Transactions
from connectors.kafka.producer.writer import KafkaWriter
from connectors.kafka.protocol.error_codes import raise_for
from connectors.kafka.protocol.requests import DescribeTransactions
from connectors.log import Append, AtomicWriter, TopicPartition
from connectors.patience import Patience
from connectors.stalls import stall_timeout
from schemas.errors import LogError, NoLeaderError, NotEnoughReplicasError, OutcomeUnknownError

OPEN_S_MAX: Final = 2.0  # an open transaction holds up the readers of all its partitions
ABORT_S: Final = 1.0  # after that, the broker's timeout has to abort it

_T = TypeVar("_T")


class KafkaSharedWriter(KafkaWriter):
    """See `SharedWriter`."""

    _owners: Sequence[KafkaWriter] = ()

    @cached_property
    def _patience(self) -> Patience:
        return Patience(OPEN_S_MAX)

    async def append_for(self, appends: Sequence[tuple[AtomicWriter, Append]]) -> list[list[int]]:
        """See `SharedWriter`."""
        owners = {append[:2]: cast("KafkaWriter", owner) for owner, append in appends}
        self._owners = [*owners.values()]
        for tp, owner in owners.items():
            owner.ends.copy_to(self.ends, tp)
        try:
            offsets = await self.append_all([append for _, append in appends])
        except OutcomeUnknownError:
            raise
        except LogError as error:
            for tp, owner in owners.items():  # aborted records may take the offsets of lost ones
                owner.ends.doubt(tp)
            raise TransactionAbortedError(str(error)) from error
        for tp, owner in owners.items():
            self.ends.copy_to(owner.ends, tp)
        return offsets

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
        by_coordinator: dict[Address, list[Transactions]] = {}
        for producer in (owner.transactional for owner in self._owners):
            if producer.coordinator is None:
                raise errors.NotCoordinatorError(producer.name)
            by_coordinator.setdefault(producer.coordinator, []).append(producer)
        await gather_or_cancel(self._check_at(*item) for item in by_coordinator.items())

    async def _check_at(self, coordinator: Address, producers: list[Transactions]) -> None:
        request = DescribeTransactions([producer.name for producer in producers], {})
        response = await self.transactional.cluster.ask(coordinator, request)
        identities = {}
        for code, name, _, _, _, producer_id, epoch, *_ in response.transactions:
            raise_for(code, name)
            identities[name] = (producer_id, epoch)
        for producer in producers:
            if identities.get(producer.name) != (producer.producer_id, producer.epoch):
                raise errors.ProducerFenced
            await producer.check_spares(coordinator)
