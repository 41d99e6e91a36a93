"""Starts the partitions of one source region, and commits what arrives for them.

A transaction takes five requests however little it holds, so each one spans all of the node's
slots. But each slot is claimed, and its partitions are started, by loops of its own.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NoReturn

import structlog

from connectors.batches.record_batch import JOINED_BYTES
from connectors.log import TopicPartition
from connectors.timing import Wakeup, now_s, wall_ms
from schemas.errors import LogError, NoLeaderError, NotEnoughReplicasError, WriterFencedError
from streams.mirror.model.pacing import commit_intervals, is_prompt
from streams.mirror.positions.slot_contents import PendingWrite, SlotContents
from streams.mirror.positions.store import PositionStore
from streams.mirror.protocol.units import largest_batch
from streams.mirror.target.checks import TargetChecks
from streams.mirror.target.partition import Partition, Phase
from streams.mirror.target.router import Router

log = structlog.get_logger(__name__)

RETRY_S: Final = 1.0
COMMIT_BYTES: Final = 24 << 20  # offered to one transaction; it takes less if time runs out
REQUEST_BYTES: Final = 8 << 20  # a Produce request carries a batch of each of its partitions
SUSPECT_GROUPS: Final = 16  # into which the partitions of a failed transaction are divided


@dataclass(slots=True, eq=False)
class _Slot:
    """The partitions whose positions are in one slot.

    Attributes:
        loaded: The contents that they were last checked against.
        is_in_doubt: Perhaps another node has written after our claim, so it is made again.
        committed_s: When the last transaction was committed that they could have been part of.
    """

    number: int
    partitions: dict[TopicPartition, Partition] = field(default_factory=dict)
    loaded: SlotContents | None = None
    is_in_doubt: bool = False
    committed_s: float = 0.0
    loading: asyncio.Lock = field(default_factory=asyncio.Lock)
    load_wanted: asyncio.Event = field(default_factory=asyncio.Event)
    start_wanted: Wakeup = field(default_factory=Wakeup)

    def doubt(self) -> None:
        self.loaded, self.is_in_doubt = None, True
        self.load_wanted.set()


class Committer:
    """Writes a task's partitions.

    Args:
        store: Returns the store of the present assignment.
        checks: Of the mirror partitions.
        router: Tells the source of requests and commits.
        commit_s: Least time between two transactions, unless the first was large.
        read_rules: Waits for the rules that any node has stored by now.
    """

    def __init__(
        self,
        store: Callable[[], PositionStore],
        checks: TargetChecks,
        router: Router,
        commit_s: float,
        read_rules: Callable[[], Awaitable[None]],
    ) -> None:
        self._store = store
        self._checks = checks
        self._router = router
        self._commit_s = commit_s
        self._read_rules = read_rules
        self._slots = [*map(_Slot, range(store().duty.slot_count))]
        self._writing = Wakeup()
        self._hurried = Wakeup()
        self._scheduled: dict[Partition, None] = {}  # in the order of their turns
        self._suspects: dict[Partition, object] = {}  # with the group that each writes in

    def add(self, partition: Partition) -> None:
        """Start a partition whenever it is due."""
        self._slot_of(partition).partitions[partition.tp] = partition

    def remove(self, partition: Partition) -> None:
        """Write no more of a partition."""
        del self._slot_of(partition).partitions[partition.tp]
        self._suspects.pop(partition, None)
        partition.rewind()

    def start_soon(self, partition: Partition | None = None) -> None:
        """Note that this partition, or any, may be due to start."""
        for slot in self._slots if partition is None else [self._slot_of(partition)]:
            slot.start_wanted.set()

    def schedule(self, partition: Partition) -> None:
        """Give a partition a turn in a coming transaction."""
        self._scheduled[partition] = None
        self._writing.set()
        if is_prompt(partition.topic.name, partition.topic.rule.priority):
            self._hurried.set()

    def committed_s(self, partition: Partition) -> float:
        """Return when the last transaction was committed that a partition could have been in."""
        return self._slot_of(partition).committed_s

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for slot in self._slots:  # two loops, because starting may wait long for a broker
                tasks.create_task(self._keep_loading(slot))
                tasks.create_task(self._keep_starting(slot))
            while True:
                if not self._scheduled:
                    self._writing.clear()
                    await self._writing.sleep(RETRY_S)
                began_s = now_s()
                self._hurried.clear()
                try:
                    pause_s = self._commit_s * await self._write_round()
                except WriterFencedError as error:
                    self._scheduled.clear()
                    for slot in self._slots:
                        if slot.partitions:
                            self._fail_slot(slot, error)
                    self._router.flush()
                    await asyncio.sleep(began_s + RETRY_S - now_s())
                else:
                    self._router.flush()
                    await self._hurried.sleep(began_s + pause_s - now_s())

    async def _write_round(self) -> float:
        """Write one transaction, and one for each group of suspects; returns intervals to wait."""
        groups: dict[object, list[Partition]] = {None: []}
        room, request_room, loaded = COMMIT_BYTES, REQUEST_BYTES, self._loaded_slots()
        for partition in [*self._scheduled]:
            if room <= 0 or request_room <= 0:
                break
            del self._scheduled[partition]
            if not partition.has_writes:
                continue
            if (slot := self._slot_of(partition)) in loaded:
                groups.setdefault(self._suspects.get(partition), []).append(partition)
                part, _ = partition.next_write(room)
                room -= part.size_bytes
                request_room -= max(largest_batch([part]), min(part.size_bytes, JOINED_BYTES))
            else:
                slot.load_wanted.set()  # loading schedules it again
        for partitions in groups.values():
            await self._write(partitions)
        taken = [partition for partitions in groups.values() for partition in partitions]
        self._schedule_writing(taken)
        return commit_intervals(COMMIT_BYTES - room) if taken else 0

    async def _write(self, partitions: Sequence[Partition]) -> None:
        """Commit the next range of each partition with its position, and the maps that are due.

        Raises:
            WriterFencedError: Another node has taken over, or the transaction timed out.
        """
        by_slot: dict[_Slot, list[Partition]] = {}
        for partition in partitions:
            by_slot.setdefault(self._slot_of(partition), []).append(partition)
        await self._exclude_unwritable(by_slot)
        await self._checks.look_for_echoes(partitions)
        parts, writes = {}, []
        for partition in self._ready_to_write(by_slot):
            part, position = partition.next_write(0)
            parts[partition] = part
            topic = partition.topic
            writes.append(
                PendingWrite(
                    partition.tp,
                    topic.target_name,
                    part.batches,
                    position,
                    topic.rule.transactions,
                    partition.is_new_topic,
                )
            )
        loaded, began_s = self._loaded_slots(), now_s()
        try:
            outcomes = await self._store().commit(writes)
        except WriterFencedError:
            self._look_for_records(parts, writes)
            raise
        except LogError as error:
            self._isolate_failed_partitions([*parts], error, now_s() - began_s)
            self._look_for_records(parts, writes)
            return
        if not parts:
            return
        current, time_s, time_ms = [], now_s(), wall_ms()
        for partition, part in parts.items():
            slot, tp = self._slot_of(partition), partition.tp
            if part.request_id == partition.request_id:
                current.append(partition)
            else:
                slot.start_wanted.set()
            self._suspects.pop(partition, None)
            partition.note_commit(part, outcomes[tp], loaded[slot].positions[tp], time_s, time_ms)
        for slot in loaded:
            slot.committed_s = time_s
        self._router.acknowledge(current, sum(part.size_bytes for part in parts.values()))

    def _look_for_records(
        self, partitions: Iterable[Partition], writes: Iterable[PendingWrite]
    ) -> None:
        """A failed write takes back no record that was outside its transaction: start anew."""
        for partition, write in zip(partitions, writes, strict=True):
            if write.batches and not write.is_transactional:
                retry_s = partition.retry_s
                partition.rewind()
                partition.retry_at(retry_s)
                self.start_soon(partition)

    def _exclude_refused(self, partitions: Iterable[Partition]) -> None:
        """Hold up the partitions that want transactions if the cluster has none."""
        if (refusal := self._store().refusal) is not None:
            for partition in partitions:
                if partition.topic.rule.transactions:
                    self._checks.fail(partition, refusal)

    async def _exclude_unwritable(self, by_slot: dict[_Slot, list[Partition]]) -> None:
        """Keep out a partition that takes no writes: its transaction could not even be aborted."""
        store, checks = self._store(), []

        async def check(slot: int, partition: Partition) -> None:
            try:
                await store.check(slot, partition.target)
            except LogError as error:
                if store.claimed(slot):  # else it is not the partition's fault; claiming tells why
                    self._checks.fail(partition, error)

        for slot, partitions in by_slot.items():
            if self._loaded(slot):
                targets = {p.target: p for p in partitions if p.queue and p.queue[0].batches}
                unchecked = store.unchecked(slot.number, targets)
                checks += [check(slot.number, targets[target]) for target in unchecked]
        if checks:
            await asyncio.gather(*checks)

    def _ready_to_write(self, by_slot: dict[_Slot, list[Partition]]) -> list[Partition]:
        """Return those whose next range follows the stored position, in slots that stay loaded."""
        ready = []
        for slot, partitions in by_slot.items():
            if (contents := self._loaded(slot)) is None:
                continue
            _load_positions(partitions, contents)
            self._exclude_refused(partitions)
            writing = [partition for partition in partitions if partition.has_writes]
            if self._checks.stop_repeats(writing):
                slot.doubt()
            else:
                ready += writing
        return ready

    def _isolate_failed_partitions(
        self, partitions: Sequence[Partition], error: LogError, took_s: float
    ) -> None:
        """Set aside the partitions that failed a transaction, or narrow them down."""
        log.warning("mirror.again", text="a transaction failed, and is retried", error=str(error))
        topic, number = getattr(error, "topic", None), getattr(error, "partition", None)
        culprits = [
            partition
            for partition in partitions
            if (len(partitions) == 1 and partition in self._suspects)
            or (partition.topic.target_name == topic and number in (None, partition.number))
        ]
        is_broker_lost = isinstance(error, NoLeaderError | NotEnoughReplicasError)
        for partition in culprits:
            self._checks.fail(partition, error)
            # The others get most of the time. But Kafka may have replaced a lost broker by now.
            if partition in self._suspects or not is_broker_lost:
                partition.retry_at(partition.retry_s + 2 * took_s)
            self._suspects[partition] = object()
        if not culprits:
            groups = [object() for _ in range(SUSPECT_GROUPS)]
            self._suspects.update(zip(partitions, itertools.cycle(groups)))

    async def _keep_loading(self, slot: _Slot) -> NoReturn:
        while True:
            await slot.load_wanted.wait()
            slot.load_wanted.clear()
            await self._attempt(self._load, slot)

    async def _keep_starting(self, slot: _Slot) -> NoReturn:
        while True:
            await slot.start_wanted.sleep(RETRY_S)
            await self._attempt(self._start_due, slot)

    async def _attempt(self, step: Callable[[_Slot], Awaitable[object]], slot: _Slot) -> None:
        try:
            if slot.partitions:
                await step(slot)
        except LogError as error:
            self._fail_slot(slot, error)
            await asyncio.sleep(RETRY_S)
        self._router.flush()

    async def _load(self, slot: _Slot) -> SlotContents:
        """Claim a slot unless it is loaded, and check its partitions' positions and ends."""
        async with slot.loading:
            while (contents := self._loaded(slot)) is None:
                store = self._store()
                if slot.is_in_doubt:
                    slot.is_in_doubt = False
                    await store.release(slot.number)
                contents = await store.claim(slot.number)
                await self._read_rules()
                _load_positions(slot.partitions.values(), contents)
                await self._checks.check_ends(
                    [p for p in slot.partitions.values() if p.phase is Phase.COPYING]
                )
                slot.loaded = None if slot.is_in_doubt else contents
                self._schedule_writing(slot.partitions.values())
                slot.start_wanted.set()
            return contents

    async def _start_due(self, slot: _Slot) -> None:
        contents = await self._load(slot)
        waiting = [partition for partition in slot.partitions.values() if partition.is_waiting]
        _load_positions(waiting, contents)
        self._exclude_refused(partition for partition in waiting if partition.is_due(now_s()))
        due = [partition for partition in waiting if partition.is_due(now_s())]
        occupied = await self._checks.start(due, self._router.flush) if due else []
        self._schedule_writing(due)
        for partition in occupied:
            partition.stop_unplaced(now_s())
        if occupied:
            slot.doubt()

    def _fail_slot(self, slot: _Slot, error: LogError) -> None:
        """Kafka is unavailable, or another node has the slot."""
        log.warning("mirror.slot_failed", error=str(error))
        for partition in slot.partitions.values():
            if partition.phase is Phase.COPYING or partition.is_due(now_s()):
                self._checks.fail(partition, error)
                partition.retry_soon(now_s())
        self._router.flush()

    def _slot_of(self, partition: Partition) -> _Slot:
        return self._slots[partition.number % len(self._slots)]

    def _loaded(self, slot: _Slot) -> SlotContents | None:
        """Return the contents that a slot's partitions continue, while their claim holds."""
        return slot.loaded if slot.loaded is self._store().claimed(slot.number) else None

    def _loaded_slots(self) -> dict[_Slot, SlotContents]:
        return {slot: contents for slot in self._slots if (contents := self._loaded(slot))}

    def _schedule_writing(self, partitions: Iterable[Partition]) -> None:
        for partition in partitions:
            if partition.has_writes:  # no hurry: a failed write must not be repeated at once
                self._scheduled[partition] = None
                self._writing.set()


def _load_positions(partitions: Iterable[Partition], contents: SlotContents) -> None:
    time_s = now_s()
    for partition in partitions:
        partition.load(contents.positions.get(partition.tp), time_s)
