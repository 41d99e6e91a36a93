"""The snapshots that a node loads before their partitions are assigned to it.

It does not apply the logs yet: that reviews changes and writes dead letters, which only the owner
may do. The snapshot is fresh, so the replay after the assignment is short.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import structlog

from connectors.log import Log
from connectors.supervisor import Fail, vital
from schemas.errors import DwcpError
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.view import StateView
from streams.state.snapshots.loading import SnapshotLoad, load_snapshot

log = structlog.get_logger(__name__)

LOAD_S: Final = 120.0  # for one partition; its owner writes no snapshot meanwhile
PREPARE_S: Final = 30.0


class Preloads:
    """Loads one partition at a time, beside the node's other work.

    Attributes:
        preparations: Further work on a loaded state. It is cancelled if the assignment comes first.
    """

    def __init__(self, view: StateView, log_: Log, fail: Fail) -> None:
        self.preparations: list[Callable[[PartitionState], Awaitable[None]]] = []
        self._view = view
        self._log = log_
        self._fail = fail
        self._tasks: dict[int, asyncio.Task[SnapshotLoad | None]] = {}
        self._preparing: dict[int, asyncio.Task[None]] = {}
        self._turn = asyncio.Lock()

    @property
    def finished(self) -> frozenset[int]:
        """The partitions whose load and preparations have succeeded or failed."""
        return frozenset(number for number, task in self._preparing.items() if task.done())

    def start(self, number: int, on_finished: Callable[[], None]) -> None:
        """Begin to load a partition, unless that has begun."""
        if number not in self._tasks:
            loading = self._tasks[number] = asyncio.create_task(self._load(number))
            self._preparing[number] = asyncio.create_task(self._prepare(loading))
            self._preparing[number].add_done_callback(lambda _: on_finished())

    async def take(self, number: int) -> SnapshotLoad | None:
        """Wait for a partition's load, if it has one, and forget it."""
        if number not in self._tasks:
            return None
        self._preparing.pop(number).cancel()
        return await self._tasks.pop(number)

    def keep_only(self, numbers: Collection[int]) -> None:
        """End and free the loads of all other partitions."""
        for number in self._tasks.keys() - numbers:
            self._preparing.pop(number).cancel()
            self._tasks.pop(number).cancel()

    async def _prepare(self, loading: asyncio.Task[SnapshotLoad | None]) -> None:
        if (snapshot := await asyncio.shield(loading)) is None:
            return
        with vital(self._fail):
            try:
                async with self._turn, asyncio.timeout(PREPARE_S):
                    for prepare in self.preparations:
                        await prepare(snapshot.state)
            except (DwcpError, TimeoutError) as error:  # the work is done after the assignment
                log.warning("preload.failed", partition=snapshot.state.partition, error=repr(error))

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
