"""The snapshots that a node loads before their partitions are assigned to it.

It does not apply the logs yet: that reviews changes and writes dead letters, which only the owner
may do. The snapshot is fresh, so the replay after the assignment is short.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

import structlog

from connectors.log import Log
from connectors.supervisor import Fail, vital
from schemas.errors import DwcpError
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.partition import load_snapshot
from streams.state.partitions.view import StateView
from streams.state.snapshots.loading import SnapshotLoad

log = structlog.get_logger(__name__)

LOAD_S: Final = 120.0  # for one partition; its owner writes no snapshot meanwhile


class Preloads:
    """Loads one partition at a time, beside the node's other work."""

    def __init__(self, view: StateView, log_: Log, fail: Fail) -> None:
        self._view = view
        self._log = log_
        self._fail = fail
        self._tasks: dict[int, asyncio.Task[SnapshotLoad | None]] = {}
        self._turn = asyncio.Lock()

    @property
    def finished(self) -> frozenset[int]:
        """The partitions whose load has succeeded or failed."""
        return frozenset(number for number, task in self._tasks.items() if task.done())

    def start(self, number: int, on_finished: Callable[[], None]) -> None:
        """Begin to load a partition, unless that has begun."""
        if number not in self._tasks:
            self._tasks[number] = asyncio.create_task(self._load(number))
            self._tasks[number].add_done_callback(lambda _: on_finished())

    async def take(self, number: int) -> SnapshotLoad | None:
        """Wait for a partition's load, if it has one, and forget it."""
        task = self._tasks.pop(number, None)
        return None if task is None else await task

    def keep_only(self, numbers: Collection[int]) -> None:
        """End and free the loads of all other partitions."""
        for number in self._tasks.keys() - numbers:
            self._tasks.pop(number).cancel()

    async def _load(self, number: int) -> SnapshotLoad | None:
        store = self._view.store
        state = PartitionState(number, store.partition_count, store.resident)
        with vital(self._fail):
            try:
                async with self._turn, asyncio.timeout(LOAD_S):
                    snapshot = await load_snapshot(state, self._log)
            except (DwcpError, TimeoutError) as error:  # the recovery tries again, and reports it
                log.warning("preload.failed", partition=number, error=repr(error))
                return None
        log.info("preloaded", partition=number, entities=snapshot.entity_count)
        self._view.preloaded[number] = snapshot
        return snapshot
