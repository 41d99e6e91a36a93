"""Writes the records of one source region, in transactions that span all of the node's slots.

A transaction takes five requests however little it holds, so one for each slot would cost several
times as much.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import structlog

from schemas.errors import LogError, WriterFencedError
from streams.mirror.model.pacing import commit_intervals
from streams.mirror.model.timing import Wakeup, now_s, wall_ms
from streams.mirror.positions.slots import Slot, Stored, commit_together
from streams.mirror.target.checks import TargetChecks
from streams.mirror.target.partition import Partition
from streams.mirror.target.starter import RETRY_S, SlotStarter

log = structlog.get_logger(__name__)

COMMIT_BYTES: Final = 8 << 20  # offered to one transaction; it takes less if time runs out
SUSPECT_GROUPS: Final = 16  # into which the partitions of a failed transaction are divided


class SourceSide(Protocol):
    """What the writer tells the source."""

    def flush(self) -> None:
        """Send the requests of the partitions that have changed."""

    def acknowledge(self, partitions: Sequence[Partition]) -> None:
        """Say that these partitions' positions are committed."""


class TaskWriter:
    """Commits what has arrived for the partitions of open slots.

    Args:
        slots: For each slot number, returns the slot.
        checks: Of the mirror partitions.
        source: Hears of requests and commits.
        commit_s: Least time between two transactions, unless the first was full.
        read_rules: See `SlotStarter`.

    Attributes:
        starters: By slot number.
    """

    def __init__(
        self,
        slots: Sequence[Callable[[], Slot]],
        checks: TargetChecks,
        source: SourceSide,
        commit_s: float,
        read_rules: Callable[[], Awaitable[None]],
    ) -> None:
        self.starters = [
            SlotStarter(slot, checks, source.flush, self.schedule, read_rules) for slot in slots
        ]
        self._checks = checks
        self._source = source
        self._commit_s = commit_s
        self._writing = Wakeup()
        self._scheduled: dict[Partition, None] = {}  # in the order of their turns
        self._suspects: dict[Partition, object] = {}  # with the group that each writes in

    def starter(self, partition: Partition) -> SlotStarter:
        """Return the starter of a partition's slot."""
        return self.starters[partition.number % len(self.starters)]

    def schedule(self, partition: Partition) -> None:
        """Give a partition a turn in a coming transaction."""
        self._scheduled[partition] = None
        self._writing.set()

    def remove(self, partition: Partition) -> None:
        """Write no more of a partition."""
        del self.starter(partition).partitions[partition.tp]
        self._suspects.pop(partition, None)
        partition.rewind()

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for starter in self.starters:
                tasks.create_task(starter.run())
            while True:
                if not self._scheduled:
                    self._writing.clear()
                    await self._writing.sleep(RETRY_S)
                began_s = now_s()
                try:
                    pause_s = self._commit_s * await self._write_round()
                except WriterFencedError as error:
                    self._scheduled.clear()
                    for starter in self.starters:
                        if starter.partitions:
                            starter.fail_all(error)
                    pause_s = RETRY_S
                self._source.flush()
                await asyncio.sleep(began_s + pause_s - now_s())

    async def _write_round(self) -> float:
        """Write one transaction, and one for each group of suspects; returns intervals to wait."""
        groups: dict[object, list[Partition]] = {None: []}
        room = COMMIT_BYTES
        for partition in [*self._scheduled]:
            if room <= 0:
                break
            del self._scheduled[partition]
            if partition.has_writes and self._is_loaded(partition):
                groups.setdefault(self._suspects.get(partition), []).append(partition)
                room -= partition.next_write(room)[0].size_bytes
        for partitions in groups.values():
            await self._write(partitions)
        taken = [partition for partitions in groups.values() for partition in partitions]
        for partition in taken:
            if partition.has_writes:
                self.schedule(partition)
        return commit_intervals(len(taken), COMMIT_BYTES - room) if taken and room > 0 else 0

    def _is_loaded(self, partition: Partition) -> bool:
        """If it is not, the partition is scheduled again once its slot is open."""
        starter = self.starter(partition)
        if starter.slot is None:
            starter.open_soon()
        return starter.slot is not None

    async def _write(self, partitions: Sequence[Partition]) -> None:
        """Commit the next range of each partition with its position, and the maps that are due.

        Raises:
            WriterFencedError: Another node has taken over, or the transaction timed out.
        """
        await self._exclude_unwritable(partitions)
        await self._checks.look_for_echoes(partitions)
        writes = {
            partition: partition.next_write(0) for partition in self._ready_to_write(partitions)
        }
        slots = {starter: slot for starter in self.starters if (slot := starter.slot)}
        stored: dict[Slot, list[Stored]] = {s: [] for s in slots.values() if s.has_due_maps}
        for partition, (part, position) in writes.items():
            item = Stored(partition.tp, partition.topic.target_name, part.batches, position)
            stored.setdefault(slots[self.starter(partition)], []).append(item)
        if not stored:
            return
        began_s = now_s()
        try:
            outcomes = await commit_together(stored)
        except WriterFencedError:
            raise
        except LogError as error:
            self._blame([*writes], error, now_s() - began_s)
            return
        current = [p for p, (part, _) in writes.items() if part.generation == p.request_id]
        for partition, (part, _) in writes.items():
            starter, tp = self.starter(partition), partition.tp
            if part.generation != partition.request_id:
                starter.starting.set()
            self._suspects.pop(partition, None)
            position = slots[starter].positions[tp]
            partition.note_commit(part, outcomes[tp], position, now_s(), wall_ms())
        for starter in slots if writes else ():
            starter.committed_s = now_s()
        self._source.acknowledge(current)

    def _ready_to_write(self, partitions: Sequence[Partition]) -> list[Partition]:
        """Return those whose next range follows the stored position, in slots that stay open."""
        ready = []
        for starter, members in self._by_starter(partitions).items():
            if (slot := starter.slot) is None:
                continue
            for partition in members:
                partition.load(slot.positions.get(partition.tp), now_s())
            writing = [partition for partition in members if partition.has_writes]
            if self._checks.stop_repeats(writing):
                # Perhaps another node wrote them after we read the positions.
                starter.open_soon(read_again=True)
            else:
                ready += writing
        return ready

    def _by_starter(self, partitions: Sequence[Partition]) -> dict[SlotStarter, list[Partition]]:
        by_starter: dict[SlotStarter, list[Partition]] = {}
        for partition in partitions:
            by_starter.setdefault(self.starter(partition), []).append(partition)
        return by_starter

    async def _exclude_unwritable(self, partitions: Sequence[Partition]) -> None:
        """Keep out a partition that takes no writes: its transaction could not even be aborted."""

        async def check(slot: Slot, partition: Partition) -> None:
            try:
                await slot.check(*partition.target)
            except LogError as error:
                if slot.is_open:  # else it is not the partition's fault, and opening tells why
                    self._checks.fail(partition, error)

        checks = []
        for starter, members in self._by_starter(partitions).items():
            if (slot := starter.slot) is not None:
                targets = {p.target: p for p in members if p.queue and p.queue[0].batches}
                checks += [check(slot, targets[target]) for target in slot.unchecked([*targets])]
        if checks:
            await asyncio.gather(*checks)

    def _blame(self, partitions: Sequence[Partition], error: LogError, took_s: float) -> None:
        """Set aside the partitions that failed a transaction, or narrow them down."""
        log.warning("mirror.again", error=str(error))
        topic, number = getattr(error, "topic", None), getattr(error, "partition", None)
        culprits = [
            partition
            for partition in partitions
            if (len(partitions) == 1 and partition in self._suspects)
            or (partition.topic.target_name == topic and number in (None, partition.number))
        ]
        for partition in culprits:
            self._suspects[partition] = object()
            self._checks.fail(partition, error)
            # The others get most of the writer's time.
            partition.retry_at(partition.retry_s + 2 * took_s)
        if not culprits:
            groups = [object() for _ in range(SUSPECT_GROUPS)]
            self._suspects.update(zip(partitions, itertools.cycle(groups)))
