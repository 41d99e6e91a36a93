"""Applies an agent's events. Each partition has a task, so one that waits holds up no other.

The later deliveries of a partition that waits for Kafka queue behind it, unacknowledged, and the
partition is not fetched while they are many.
"""

import asyncio
from collections import deque
from typing import Final, NamedTuple

from connectors.log import LogRecord
from connectors.records import PORTION_BYTES, PORTION_RECORDS, record_sizes
from connectors.supervisor import Fail, vital
from streams.state.partitions.owning.manager import PartitionManager
from streams.worker.batch_delivery import Delivery, DeliverySource, TopicRound

IDLE_S: Final = 0.1  # without applying a portion; then the agent takes its next event
BACKLOG_MAX: Final = 256  # deliveries of one partition
BACKLOG_BYTES_MAX: Final = 1 << 20


class _Waiting(NamedTuple):
    delivery: Delivery
    source: DeliverySource


class RoundApplier:
    """Applies the events of one topic; `fail` is told of errors that end the node."""

    def __init__(self, manager: PartitionManager, fail: Fail) -> None:
        self._manager = manager
        self._fail = fail
        self._backlogs: dict[int, deque[_Waiting]] = {}  # the first of each is being applied
        self._tasks: set[asyncio.Task[None]] = set()
        self._has_advanced = False
        self._event_records = self._event_bytes = 0  # so far

    async def apply(self, round_: TopicRound) -> None:
        """Return when each delivery is applied, or waits in the backlog of its partition."""
        self._event_records = self._event_bytes = 0
        begun = set()
        for delivery in round_.deliveries:
            backlog = self._backlogs.setdefault(delivery.fetched.partition, deque())
            backlog.append(_Waiting(delivery, round_.source))
            if len(backlog) == 1:
                begun.add(self._begin(backlog))
            elif _is_full(backlog):
                round_.source.pause(delivery)
        self._has_advanced = True
        while begun and self._has_advanced:  # so Faust's queue holds back a large backlog
            self._has_advanced = False
            ended, begun = await asyncio.wait(begun, timeout=IDLE_S)
            for task in ended:
                task.result()

    async def close(self) -> None:
        """Give up what is not applied; it is not acknowledged either."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _begin(self, backlog: deque[_Waiting]) -> asyncio.Task[None]:
        task = asyncio.create_task(self._work(backlog))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _work(self, backlog: deque[_Waiting]) -> None:
        may_be_paused = False
        with vital(self._fail):  # going on behind the record would leave a hole
            while backlog:
                delivery, source = backlog[0]
                if source.is_current:  # else it is fetched again, here or by the next owner
                    source.note_read(delivery)
                    await self._apply_delivery(delivery)
                    source.acknowledge(delivery)
                backlog.popleft()
                may_be_paused |= bool(backlog)
            if may_be_paused:
                source.resume(delivery)
        # Even if all were duplicates: whoever still waits has to hurry the next round.
        self._manager.view.progress.happened()

    async def _apply_delivery(self, delivery: Delivery) -> None:
        topic, partition = delivery.fetched[:2]
        gap_from = delivery.gap_from
        for records in delivery.portions():
            await self._share_event_loop(records)
            await self._manager.apply(topic, partition, records, delivery.fetched_s, gap_from)
            gap_from = records[-1].offset + 1
            self._has_advanced = True

    async def _share_event_loop(self, records: list[LogRecord]) -> None:
        """Wait for a time slice before a portion of a large event."""
        self._event_records += len(records)
        self._event_bytes += sum(record_sizes(records))
        # A small event is not divided: each piece would be shipped and published by itself.
        is_large = self._event_records > PORTION_RECORDS or self._event_bytes > PORTION_BYTES
        if is_large:
            await self._manager.context.bulk.slices.wait()


def _is_full(backlog: deque[_Waiting]) -> bool:
    size_bytes = sum(waiting.delivery.size_bytes for waiting in backlog)
    return len(backlog) >= BACKLOG_MAX or size_bytes >= BACKLOG_BYTES_MAX
