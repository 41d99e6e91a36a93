"""Applies an agent's events, so that a partition that waits for Kafka holds up no other.

One task applies all deliveries of an event in turn. If it gets stuck, it stays with that partition
until it has caught up, and another task takes the rest. The partition's later deliveries queue
behind it, unacknowledged, and the partition is not fetched while they are many.
"""

import asyncio
from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

from connectors.supervisor import Fail, vital
from streams.state.partitions.manager import PartitionManager
from streams.worker.batch_delivery import (
    PORTION_BYTES,
    PORTION_RECORDS,
    Delivery,
    DeliverySource,
    TopicRound,
)
from transport.aio.time_slices import in_time_slices

STUCK_S: Final = 0.1  # without applying a portion
BACKLOG_MAX: Final = 256  # deliveries of one partition
BACKLOG_BYTES_MAX: Final = 1 << 20


class _Waiting(NamedTuple):
    delivery: Delivery
    source: DeliverySource


@dataclass(slots=True)
class _Run:
    """The work of one task.

    Attributes:
        queue: Its first delivery is being applied.
        stuck_at: The partition that it has been left with.
    """

    queue: deque[_Waiting]
    stuck_at: int | None = None
    has_advanced: bool = False
    records_in_turn: int = 0  # of the event loop
    bytes_in_turn: int = 0


class RoundApplier:
    """For the agent of one topic; `fail` is told of errors that end the node."""

    def __init__(self, manager: PartitionManager, fail: Fail) -> None:
        self._manager = manager
        self._fail = fail
        self._backlogs: dict[int, deque[_Waiting]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def apply(self, round_: TopicRound) -> None:
        """Return when each delivery is applied, or waits in the backlog of its partition."""
        rest = [_Waiting(delivery, round_.source) for delivery in round_.deliveries]
        while queue := self._sort_out(rest):
            rest = await self._apply_until_stuck(_Run(queue))

    async def close(self) -> None:
        """Give up what is not applied; it is not acknowledged either."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _sort_out(self, deliveries: list[_Waiting]) -> deque[_Waiting]:
        """Add those of stuck partitions to their backlogs, and return the others."""
        others: deque[_Waiting] = deque()
        for waiting in deliveries:
            queue = self._backlogs.get(waiting.delivery.fetched.partition, others)
            queue.append(waiting)
            if queue is not others and _is_full(queue):
                waiting.source.pause(waiting.delivery)
        return others

    async def _apply_until_stuck(self, run: _Run) -> list[_Waiting]:
        """Return the deliveries behind the one that is stuck, if any."""
        task = asyncio.create_task(self._work(run))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        while True:
            await asyncio.wait([task], timeout=STUCK_S)
            if task.done():
                task.result()
                return []
            if not run.has_advanced:
                break
            run.has_advanced = False
        stuck, *rest = run.queue
        run.stuck_at = stuck.delivery.fetched.partition
        run.queue = self._backlogs[run.stuck_at] = deque([stuck])
        return rest

    async def _work(self, run: _Run) -> None:
        with vital(self._fail):  # going on behind the record would leave a hole
            await in_time_slices(self._apply_queue(run))

    async def _apply_queue(self, run: _Run) -> None:
        while run.queue:
            delivery, source = run.queue[0]
            if source.is_current:  # else it is fetched again, here or by the next owner
                source.note_read(delivery)
                await self._apply_delivery(run, delivery)
                source.acknowledge(delivery)
            run.queue.popleft()
        if run.stuck_at is not None:
            del self._backlogs[run.stuck_at]
            source.resume(delivery)
        # Even if all were repeats: whoever still waits has to hurry the next round.
        self._manager.view.progress.happened()

    async def _apply_delivery(self, run: _Run, delivery: Delivery) -> None:
        topic, partition = delivery.fetched[:2]
        gap_from = delivery.gap_from
        for records in delivery.portions():
            size_bytes = sum([len(record.value or b"") for record in records])
            run.records_in_turn += len(records)
            run.bytes_in_turn += size_bytes
            # Not within a small round: each piece would be shipped and published by itself.
            if run.records_in_turn > PORTION_RECORDS or run.bytes_in_turn > PORTION_BYTES:
                run.records_in_turn, run.bytes_in_turn = len(records), size_bytes
                await asyncio.sleep(0)
            await self._manager.apply(topic, partition, records, delivery.fetched_s, gap_from)
            gap_from = records[-1].offset + 1
            run.has_advanced = True


def _is_full(backlog: deque[_Waiting]) -> bool:
    size_bytes = sum(waiting.delivery.size_bytes for waiting in backlog)
    return len(backlog) >= BACKLOG_MAX or size_bytes >= BACKLOG_BYTES_MAX
