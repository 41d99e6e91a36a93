"""Lets a write wait until the misplaced changes that were acknowledged before it have their copies.

Such a change may stand in any partition, so every owner of the region is asked. Concurrent writes
share the question. Only a region that has had misplaced changes lately asks at all: `Detours`.

For example, a producer's put of `{"n": 0}` is acknowledged in the wrong partition. An add of 1 that
is posted now waits for the put's copy, and so stands behind it in the log.

If a partition does not answer in time, a write goes on. The copy's review then finds the order, or
refuses the copy: `rules.overtaking`. Only a condition is refused, because it may be outdated.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from schemas.errors import DwcpError, NotYetError
from streams.settings_keys import SettingPrefix
from streams.state.partitions.detour_costs import has_notice
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.writes.own_log import OwnLog
from transport.aio.shared_question import SharedQuestion

WAIT_S: Final = 2.0
STUCK_S: Final = 10.0  # after a wait in vain, writes without a condition wait only briefly
BRIEF_S: Final = 0.1
_RETRY_S: Final = 0.05
_TICK_S: Final = 0.001  # of Kafka's append times
_NOT_REROUTED: Final = (
    "a condition has to see the changes that producers have put into the wrong partition, and "
    "those may not be rerouted yet: try again. `dwcp status` names a partition that has no owner, "
    "an open transaction or a backlog"
)

AskOwners = Callable[[Collection[int]], Awaitable[Collection[int]]]
"""Has the other owners of some partitions `settle_owned`, and returns those that are settled."""


class DetourWait:
    """The wait of one node's writes for the detours of its region."""

    def __init__(self, partitions: PartitionManager, ask_owners: AskOwners) -> None:
        self._partitions = partitions
        self._detours = partitions.context.detours
        self._notices = partitions.settings_view.table(SettingPrefix.MISPLACED)
        self._log = OwnLog(partitions.context)
        self._ask_owners = ask_owners
        self._question = SharedQuestion(self._settle_region)
        self._stuck_until_s = -math.inf

    @property
    def is_needed(self) -> bool:
        """Whether the region has had misplaced changes lately."""
        return self._detours.has_met_any or has_notice(self._notices)

    async def before_write(self, *, is_conditional: bool) -> None:
        """Wait a moment for the copies; raises `NotYetError` if a condition would go without."""
        is_brief = not is_conditional and time.monotonic() < self._stuck_until_s
        try:
            async with asyncio.timeout(BRIEF_S if is_brief else WAIT_S):
                await self._question()
        except TimeoutError:
            if not is_brief:
                self._stuck_until_s = time.monotonic() + STUCK_S
            if is_conditional:
                raise NotYetError(_NOT_REROUTED) from None
        else:
            self._stuck_until_s = -math.inf

    async def after_write(self) -> None:
        """Let Kafka's clock move on, so that the writer's next change is certainly later."""
        await asyncio.sleep(_TICK_S)

    async def settle_owned(self) -> list[int]:
        """Return those of our partitions whose acknowledged changes have their copies soon."""
        settled: list[int] = []

        async def settle(partition: OwnedPartition) -> None:
            with contextlib.suppress(DwcpError, TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await self._log.catch_up(partition)
                    await partition.detours.settle()
                settled.append(partition.number)

        await asyncio.gather(*map(settle, self._partitions.active.values()))
        return sorted(settled)

    async def _settle_region(self) -> None:
        unsettled = set(range(self._partitions.view.store.partition_count))
        while True:
            elsewhere = unsettled - self._partitions.active.keys()
            for settled in await asyncio.gather(self.settle_owned(), self._ask_owners(elsewhere)):
                unsettled.difference_update(settled)
            if not unsettled:
                return
            await asyncio.sleep(_RETRY_S)
