"""A node's part in the planned moves of `streams.ownership.moves`, as owner and as successor."""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

import structlog

from streams.ownership.assignment import Confirm
from streams.ownership.moves import Progress, Steps
from streams.state.partitions.owning.manager import PartitionManager, write_last_snapshot

log = structlog.get_logger(__name__)

LARGE_ENTITIES: Final = 20_000  # on a node; fewer load in about the time of one more rebalance
GROUP_S: Final = 5.0  # that a stopping node waits for its group's first answer
LEAVE_S: Final = 35.0  # and for its successors; workers are killed 50 s after SIGTERM
_REJOIN_S: Final = 0.25  # a request to rejoin is dropped during a join


class Handover:
    """Takes the steps that the group's leader asks for, and reports them."""

    def __init__(self, manager: PartitionManager) -> None:
        self._manager = manager
        self._saved: frozenset[int] = frozenset()
        self._loaded: frozenset[int] = frozenset()
        self._is_leaving = False
        self._reported = Progress(manager.generation)
        self._has_news = asyncio.Event()
        self._leave_heard = asyncio.Event()
        self._may_leave = asyncio.Event()

    def report(self) -> Progress:
        """Return what the node says when it joins. The consumer's thread calls this."""
        self._reported = Progress(
            self._manager.generation, self._is_leaving, self._large(), self._saved, self._loaded
        )
        return self._reported

    def follow(
        self, generation: int, assigned: Collection[int], steps: Steps, confirm: Confirm
    ) -> None:
        """Follow a rebalance."""
        manager = self._manager
        manager.generation = generation
        if manager.is_leaving:
            return
        self._saved &= steps.outgoing
        manager.steps = steps
        manager.preloads.keep_only(steps.loadable.union(assigned))
        self._loaded &= steps.loadable
        if steps.outdated:
            manager.give_up(steps.outdated)
        manager.assign(assigned, confirm)
        for number in sorted(steps.loadable):
            manager.preloads.start(number, self._has_news.set)
        if self._reported.is_leaving:
            self._leave_heard.set()
            if not steps.outgoing:
                self._may_leave.set()
        self._has_news.set()

    async def run(self, rejoin: Callable[[], None]) -> None:
        """Save outgoing partitions, and rejoin the group after each finished step."""
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            await self._save()
            self._loaded = self._manager.preloads.finished & self._manager.steps.loadable
            if self._has_unreported_step() and not self._manager.is_leaving:
                rejoin()
                await asyncio.sleep(_REJOIN_S)
                self._has_news.set()

    async def leave(self) -> None:
        """Before an orderly stop, go on serving large partitions until others have taken them."""
        if not self._large():
            return
        self._is_leaving = True
        self._has_news.set()
        try:
            async with asyncio.timeout(LEAVE_S):
                await asyncio.wait_for(self._leave_heard.wait(), GROUP_S)
                await self._may_leave.wait()
        except TimeoutError:
            log.warning("handover.unprepared", partitions=sorted(self._manager.assigned))

    def _large(self) -> frozenset[int]:
        active = self._manager.active
        entity_count = sum(len(partition.state.entities) for partition in active.values())
        is_large = entity_count >= LARGE_ENTITIES and not self._manager.is_leaving
        return frozenset(active if is_large else ())

    async def _save(self) -> None:
        unsaved = self._manager.steps.outgoing - self._saved
        partitions = [owned for number, owned in self._manager.active.items() if number in unsaved]
        await asyncio.gather(*map(write_last_snapshot, partitions))
        self._saved |= unsaved & self._manager.steps.outgoing

    def _has_unreported_step(self) -> bool:
        reported = self._reported
        has_loaded_all = self._loaded == self._manager.steps.incoming
        return (
            self._is_leaving != reported.is_leaving
            or not self._saved <= reported.saved
            or (has_loaded_all and not self._loaded <= reported.loaded)
        )
