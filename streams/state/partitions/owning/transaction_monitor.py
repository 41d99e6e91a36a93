"""Asks Kafka whether open transactions hold back the partitions of this node."""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

import structlog

from connectors.log import Log
from connectors.retries import Retries
from schemas.errors import LogError
from streams import topics
from streams.monitoring.problems import OWN_KAFKA, Problem, ProblemKind, Severity
from streams.security.kafka_access import group_of
from streams.state.partitions.open_transactions import HELD_BACK_S, PartitionWatch
from streams.state.partitions.owning.manager import writer_name

log = structlog.get_logger(__name__)

INTERVAL_S: Final = 2.0
PRODUCERS_S: Final = 2.0  # for their names; the next check must not wait for these


class TransactionMonitor:
    """Watches the `held` partitions of `dwcp.state` for transactions that stay open."""

    def __init__(self, region: str, log_: Log, held: Callable[[], Collection[int]]) -> None:
        self._region = region
        self._log = log_
        self._held = held
        self._watches: dict[int, PartitionWatch] = {}

    async def run(self) -> None:
        """Check until cancelled."""
        await Retries("transactions.not_checked", on=Exception).repeat(self._look, INTERVAL_S)

    def to_json(self) -> list[dict[str, Any]]:
        """Return a row for each partition that has an open transaction, or cannot be checked."""
        now_s = asyncio.get_running_loop().time()
        return [row for watch in self._current().values() if (row := watch.to_json(now_s))]

    def problems(self) -> Iterator[Problem]:
        """Name the partitions that are held back, or cannot be checked."""
        now_s = asyncio.get_running_loop().time()
        unchecked: dict[str, list[str]] = {}
        for partition, watch in self._current().items():
            if doubt := watch.doubt(now_s):
                unchecked.setdefault(doubt, []).append(str(partition))
            elif watch.age_s >= HELD_BACK_S:
                cause = f"partition {partition}: {watch.cause()}"
                yield Problem("state", ProblemKind.OPEN_TRANSACTION, Severity.DEGRADED, cause)
        for doubt, numbers in unchecked.items():
            cause = f"partitions that cannot be checked for open transactions ({doubt}): "
            cause += ", ".join(numbers)
            kind, kafka = ProblemKind.KAFKA_UNREADABLE, (OWN_KAFKA,)
            yield Problem("state", kind, Severity.DEGRADED, cause, breaks=kafka, needs=kafka)

    def with_hidden(self, lag: Mapping[str, int]) -> dict[str, int]:
        """Add the hidden offsets to the lag by origin: no peer has them, so none reports them."""
        hidden = sum(watch.hidden for watch in self._current().values())
        return {**lag, self._region: lag.get(self._region, 0) + hidden} if hidden else {**lag}

    def cause(self, partition: int) -> str:
        """Describe the transaction that holds a partition back; empty unless two checks saw it."""
        watch = self._watches.get(partition)
        # Under load, any single check finds one of our own transactions open.
        return watch.cause() if watch and watch.age_s else ""

    def _current(self) -> dict[int, PartitionWatch]:
        now_s = asyncio.get_running_loop().time()
        self._watches = {
            partition: self._watches.get(partition) or PartitionWatch(partition, now_s)
            for partition in sorted(self._held())
        }
        return self._watches

    async def _look(self) -> None:
        await self._check()
        await self._find_producers()
        await self._restore_markers()

    async def _check(self) -> None:
        watches = {(topics.STATE, partition): w for partition, w in self._current().items()}
        try:
            answers = await self._log.partition_offsets([*watches])
        except LogError as error:
            answers = dict.fromkeys(watches, error)
        for tp, answer in answers.items():
            watch = watches[tp]
            if isinstance(answer, LogError):
                watch.error = answer.reason
                continue
            age_s = watch.age_s
            watch.note(answer, asyncio.get_running_loop().time())
            if age_s < HELD_BACK_S <= watch.age_s:
                log.warning("partition.held_back", partition=watch.partition, text=watch.cause())

    async def _find_producers(self) -> None:
        """Name the producers of transactions that are open for longer than usual."""
        try:
            async with asyncio.timeout(PRODUCERS_S):
                for watch in [*self._watches.values()]:
                    if watch.age_s > 2 * INTERVAL_S and watch.producer is None:
                        tp = (topics.STATE, watch.partition)
                        watch.producer = await self._log.transactional_producer(tp, watch.offset)
        except (LogError, TimeoutError) as error:  # the transaction is reported without a name
            log.debug("producer.unknown", error=str(error))

    async def _restore_markers(self) -> None:
        """A partition's writer restores its own markers, but not those of our other writers."""
        prefix = f"{group_of(self._region)}-"
        hanging = {
            (topics.STATE, watch.partition): None
            for watch in self._watches.values()
            if (name := watch.producer and watch.producer.transactional_id)
            and name.startswith(prefix)
            and name.partition(".spare-")[0] != writer_name(self._region, watch.partition)
        }
        if hanging:
            try:
                still_open = await self._log.end_hanging_transactions(hanging, prefix)
                for undecided in await self._log.undecided_transactions(still_open, prefix):
                    if watch := self._watches.get(undecided.transaction.tp[1]):
                        watch.undecided = undecided
            except LogError as error:  # the next check tries again
                log.warning("transaction.marker_missing", error=str(error))
