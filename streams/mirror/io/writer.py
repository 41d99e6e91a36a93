"""Starts the partitions of one slot and writes their records in transactions."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

import structlog

from schemas.errors import LogError, WriterFencedError
from streams.mirror.io.slots import Slot, Stored
from streams.mirror.io.target_checks import TargetChecks
from streams.mirror.io.timing import Wakeup, now_s
from streams.mirror.partition import Partition, Phase
from streams.mirror.positions import Place
from streams.mirror.problems import Cause, Problem

log = structlog.get_logger(__name__)

COMMIT_BYTES: Final = 8 << 20  # offered to one transaction; it takes less if time runs out
RETRY_S: Final = 1.0
# Each partition in a transaction costs a marker and a position, however few records it gets. So
# a transaction with many partitions and few bytes is followed by a longer interval.
PARTITIONS_PER_INTERVAL: Final = 4
INTERVALS_MAX: Final = 5
THIN_BYTES: Final = 256 << 10


class SourceSide(Protocol):
    """What a writer tells the source."""

    def flush(self) -> None:
        """Send the requests of the partitions that have changed."""

    def acknowledge(self, partitions: Sequence[Partition]) -> None:
        """Say that these partitions' positions are committed."""


class SlotWriter:
    """The partitions that share a transactional writer. No other slot waits for them.

    Args:
        slot: Returns the slot, which is another object after each rebalance.
        checks: Of the mirror partitions.
        source: Hears of requests and commits.
        commit_s: Least time between two transactions.

    Attributes:
        partitions: The task adds and removes them.
        starting: Set it when a partition may be due to start.
        committed_s: When the last transaction was committed.
    """

    def __init__(
        self, slot: Callable[[], Slot], checks: TargetChecks, source: SourceSide, commit_s: float
    ) -> None:
        self.partitions: dict[Place, Partition] = {}
        self.starting = Wakeup()
        self.committed_s = 0.0
        self._slot = slot
        self._checks = checks
        self._source = source
        self._commit_s = commit_s
        self._writing = Wakeup()
        self._scheduled: dict[Partition, None] = {}  # in the order of their turns
        self._suspects: set[Partition] = set()  # were in a failed transaction; each writes alone
        self._loaded: tuple[Slot, int] | None = None
        self._loading = asyncio.Lock()

    def schedule(self, partition: Partition) -> None:
        """Give a partition a turn in a coming transaction."""
        self._scheduled[partition] = None
        self._writing.set()

    def remove(self, partition: Partition) -> None:
        """Write no more of a partition."""
        del self.partitions[partition.place]
        self._suspects.discard(partition)
        partition.rewind()

    async def run(self) -> None:
        """Run until cancelled. Starting has its own loop: it may wait long for a broker."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_starting())
            tasks.create_task(self._keep_writing())

    async def _keep_starting(self) -> None:
        while True:
            await self.starting.sleep(RETRY_S)
            try:
                if self.partitions:
                    await self._start_due()
            except LogError as error:
                await self._fail_all(error)
            self._source.flush()

    async def _keep_writing(self) -> None:
        while True:
            if not self._scheduled:
                await self._writing.sleep(RETRY_S)
            began_s, intervals = now_s(), 0.0
            try:
                if self._scheduled:
                    intervals = await self._write_round()
                elif self.partitions:
                    await self._slot().save_maps()
            except LogError as error:
                await self._fail_all(error)
            self._source.flush()
            await asyncio.sleep(began_s + intervals * self._commit_s - now_s())

    async def _fail_all(self, error: LogError) -> None:
        """Kafka is unavailable, or another node has the slot."""
        log.warning("mirror.slot_failed", error=str(error))
        self._scheduled.clear()
        for partition in self.partitions.values():
            if partition.phase is Phase.COPYING or partition.is_due(now_s()):
                self._checks.fail(partition, error)
                partition.retry_s = now_s() + RETRY_S  # not its own fault, so no back-off
        self._source.flush()
        await asyncio.sleep(RETRY_S)

    async def _open(self) -> Slot:
        """Return the open slot. Under a new writer, positions and ends are checked again."""
        async with self._loading:
            while True:
                slot = self._slot()
                if self._is_loaded(slot):
                    return slot
                await slot.open()
                opening = (slot, slot.openings)
                for place, partition in self.partitions.items():
                    partition.load(slot.positions.get(place), now_s())
                await self._checks.check_ends(
                    [p for p in self.partitions.values() if p.phase is Phase.COPYING]
                )
                self._loaded = opening
                self.starting.set()

    def _is_loaded(self, slot: Slot) -> bool:
        return slot.is_open and not slot.is_revoked and self._loaded == (slot, slot.openings)

    async def _start_due(self) -> None:
        slot = await self._open()
        idle = [
            partition for partition in self.partitions.values() if partition.phase is Phase.IDLE
        ]
        for partition in idle:
            partition.load(slot.positions.get(partition.place), now_s())
        due = [partition for partition in idle if partition.is_due(now_s())]
        occupied = await self._checks.start(due, self._source.flush) if due else []
        for partition in due:
            if partition.has_writes:
                self.schedule(partition)
        for partition in occupied:
            text = (
                f"{partition.topic.target_name} holds records, and it is not known which of the "
                "source they are"
            )
            partition.fail(Problem(Cause.UNKNOWN_POSITION, text), now_s())
        if occupied:  # perhaps another node wrote them after we read the positions
            await slot.close()
            await self._open()

    async def _write_round(self) -> float:
        """Write one transaction, and one more for each suspect; returns the intervals to wait."""
        await self._open()
        together: list[Partition] = []
        alone: list[Partition] = []
        room = COMMIT_BYTES
        for partition in [*self._scheduled]:
            if room <= 0:
                break
            del self._scheduled[partition]
            if partition.has_writes:
                (alone if partition in self._suspects else together).append(partition)
                room -= partition.next_write(room)[0].size_bytes
        for partitions in filter(None, (together, *([partition] for partition in alone))):
            await self._write(partitions)
        for partition in (*together, *alone):
            if partition.has_writes:
                self.schedule(partition)
        is_thin = 0 < COMMIT_BYTES - room < THIN_BYTES
        return min(max(1, len(together) / PARTITIONS_PER_INTERVAL), INTERVALS_MAX) if is_thin else 1

    async def _write(self, partitions: Sequence[Partition]) -> None:
        """Commit the next range of each partition together with its position.

        Raises:
            LogError: The slot cannot be written at all.
        """
        slot = await self._open()
        opening = slot.openings
        await self._exclude_unwritable(slot, partitions)
        if not self._is_loaded(slot) or slot.openings != opening:
            return
        for partition in partitions:
            partition.load(slot.positions.get(partition.place), now_s())
        writes = {
            partition: partition.next_write(0) for partition in partitions if partition.has_writes
        }
        if not writes:
            return
        if self._checks.stop_repeats([*writes]):
            await slot.close()  # perhaps another node wrote them after we read the positions
            await self._open()
            return
        began_s = now_s()
        try:
            outcomes = await slot.commit(
                [
                    Stored(partition.place, partition.topic.target_name, part.batches, position)
                    for partition, (part, position) in writes.items()
                ]
            )
        except WriterFencedError:
            raise
        except LogError as error:
            self._blame([*writes], error, now_s() - began_s)
            return
        self.committed_s = now_s()
        self._suspects.difference_update(writes)
        current = [
            partition
            for partition, (part, _) in writes.items()
            if part.generation == partition.generation
        ]
        for (partition, (part, _)), written in zip(writes.items(), outcomes, strict=True):
            partition.note_commit(part, written, slot.positions[partition.place], now_s())
        self._source.acknowledge(current)
        if len(current) < len(writes):
            self.starting.set()

    async def _exclude_unwritable(self, slot: Slot, partitions: Sequence[Partition]) -> None:
        """Keep out a partition that takes no writes: its transaction could not even be aborted."""

        async def check(partition: Partition) -> None:
            try:
                await slot.check(*partition.target)
            except LogError as error:
                self._checks.fail(partition, error)

        targets = {p.target: p for p in partitions if p.queue and p.queue[0].batches}
        unchecked = slot.unchecked([*targets])
        await asyncio.gather(*(check(p) for target, p in targets.items() if target in unchecked))

    def _blame(self, partitions: Sequence[Partition], error: LogError, took_s: float) -> None:
        """Set aside the partitions that failed a transaction, or find them in the next round."""
        log.warning("mirror.again", error=str(error))
        topic, number = getattr(error, "topic", None), getattr(error, "partition", None)
        culprits = [
            partition
            for partition in partitions
            if partition in self._suspects
            or (partition.topic.target_name == topic and number in (None, partition.number))
        ]
        self._suspects.update(culprits or partitions)
        for partition in culprits:
            self._checks.fail(partition, error)
            partition.retry_s += 2 * took_s  # the others get most of the writer's time
