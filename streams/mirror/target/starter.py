"""Opens one slot and starts its partitions."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import structlog

from connectors.log import TopicPartition
from schemas.errors import LogError
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.timing import Wakeup, now_s
from streams.mirror.positions.slots import Slot
from streams.mirror.target.checks import TargetChecks
from streams.mirror.target.partition import Partition, Phase

log = structlog.get_logger(__name__)

RETRY_S: Final = 1.0


class SlotStarter:
    """The partitions whose positions are in one slot. No other slot waits for them.

    Args:
        slot: Returns the slot, which is another object after each rebalance.
        checks: Of the mirror partitions.
        flush: Sends the requests of the partitions that have changed.
        schedule: Gives a partition a turn in a coming transaction.
        read_rules: Waits for the rules that any node has stored by now.

    Attributes:
        partitions: The task adds and removes them.
        starting: Set it when a partition may be due to start.
        committed_s: When the last transaction was committed that it could have been part of.
    """

    def __init__(
        self,
        slot: Callable[[], Slot],
        checks: TargetChecks,
        flush: Callable[[], None],
        schedule: Callable[[Partition], None],
        read_rules: Callable[[], Awaitable[None]],
    ) -> None:
        self.partitions: dict[TopicPartition, Partition] = {}
        self.starting = Wakeup()
        self.committed_s = 0.0
        self._slot = slot
        self._checks = checks
        self._flush = flush
        self._schedule = schedule
        self._read_rules = read_rules
        self._opening = asyncio.Event()
        self._must_read_again = False
        self._loaded: tuple[Slot, int] | None = None
        self._loading = asyncio.Lock()

    @property
    def slot(self) -> Slot | None:
        """The slot, if it is open and the partitions have been checked against its positions."""
        if self._loaded is None:
            return None
        slot, openings = self._loaded
        return slot if slot.is_open and not slot.is_revoked and slot.openings == openings else None

    def open_soon(self, *, read_again: bool = False) -> None:
        """Have the slot opened in the background; partitions with writes are then scheduled."""
        if read_again:
            self._loaded, self._must_read_again = None, True
        self._opening.set()

    def fail_all(self, error: LogError) -> None:
        """Kafka is unavailable, or another node has the slot."""
        log.warning("mirror.slot_failed", error=str(error))
        for partition in self.partitions.values():
            if partition.phase is Phase.COPYING or partition.is_due(now_s()):
                self._checks.fail(partition, error)
                partition.retry_at(now_s() + RETRY_S)  # not its own fault, so no back-off
        self._flush()

    async def run(self) -> None:
        """Run until cancelled. Opening has its own loop: starting may wait long for a broker."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_starting())
            while True:
                await self._opening.wait()
                self._opening.clear()
                await self._attempt(self._open)

    async def _keep_starting(self) -> None:
        while True:
            await self.starting.sleep(RETRY_S)
            await self._attempt(self._start_due)

    async def _attempt(self, step: Callable[[], Awaitable[object]]) -> None:
        try:
            if self.partitions:
                await step()
        except LogError as error:
            self.fail_all(error)
            await asyncio.sleep(RETRY_S)
        self._flush()

    async def _open(self) -> Slot:
        """Return the open slot. After a new claim, positions and ends are checked again."""
        async with self._loading:
            while (slot := self.slot) is None:
                slot = self._slot()
                if self._must_read_again:
                    self._must_read_again = False
                    await slot.close()
                await slot.open()
                opening = (slot, slot.openings)
                await self._read_rules()  # after the claim; see `settling`
                for tp, partition in self.partitions.items():
                    partition.load(slot.positions.get(tp), now_s())
                await self._checks.check_ends(
                    [p for p in self.partitions.values() if p.phase is Phase.COPYING]
                )
                self._loaded = None if self._must_read_again else opening
                self._schedule_all(self.partitions.values())
                self.starting.set()
            return slot

    async def _start_due(self) -> None:
        slot = await self._open()
        idle = [partition for partition in self.partitions.values() if partition.is_waiting]
        for partition in idle:
            partition.load(slot.positions.get(partition.tp), now_s())
        due = [partition for partition in idle if partition.is_due(now_s())]
        occupied = await self._checks.start(due, self._flush) if due else []
        self._schedule_all(due)
        for partition in occupied:
            text = (
                f"{partition.topic.target_name} holds records, or has held some, and it is not "
                "known which of the source they are"
            )
            if (origin := partition.topic.marked_for) is not None:
                text += f"; it is the mirror topic of {origin[1]} from {origin[0]}"
            partition.fail(Problem(Cause.UNKNOWN_POSITION, text), now_s())
        if occupied:  # perhaps another node wrote them after we read the positions
            self.open_soon(read_again=True)

    def _schedule_all(self, partitions: Iterable[Partition]) -> None:
        for partition in partitions:
            if partition.has_writes:
                self._schedule(partition)
