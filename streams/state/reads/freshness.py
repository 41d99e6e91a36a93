"""What a reader demands of an answer, and waiting until the region can meet that."""

import asyncio
import math
from collections.abc import Awaitable, Collection, Iterable
from dataclasses import dataclass
from typing import Final, Literal

from schemas.errors import NotYetError, PartitionNotHeldError
from schemas.tokens import Positions
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.view import StateView

WAIT_S: Final = 5.0
_LOOK_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Demands:
    """What a reader asks of an answer.

    Attributes:
        positions: What it has to show, of all partitions.
        staleness_s: How old it may be.
        on_stale: When it is not there yet: `wait` and then fail, `forward` to a region that has
            it, `serve` all the same, or `fail`.
    """

    positions: Positions
    staleness_s: float
    on_stale: Literal["wait", "forward", "serve", "fail"]

    @property
    def are_binding(self) -> bool:
        """Whether an answer could fail them."""
        is_asked = any(self.positions.values()) or self.staleness_s < math.inf
        return is_asked and self.on_stale != "serve"


class Freshness:
    """Holds answers back until they meet their demands."""

    def __init__(self, view: StateView) -> None:
        self._view = view

    def state(self, partition: int) -> PartitionState:
        """Return a partition that was held here a moment ago; raises PartitionNotHeldError."""
        state = self._view.readable.get(partition)
        if state is None:
            raise PartitionNotHeldError(f"partition {partition} moved meanwhile: ask again")
        return state

    async def meet(
        self, partitions: Collection[int], demands: Demands, *, may_forward: bool = False
    ) -> str | None:
        """Wait until partitions of this node meet demands, or name the region to forward to.

        Raises:
            NotYetError: They do not in time.
        """
        if not demands.are_binding:
            return None
        if may_forward and demands.on_stale == "forward":
            lacking = {self._lacking(partition, demands) for partition in partitions}
            if ahead := sorted(filter(None, lacking - {self._view.region})):
                return ahead[0]
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (0.0 if demands.on_stale == "fail" else WAIT_S)
        for partition in partitions:
            await self._wait(partition, demands, deadline_s - loop.time())
        return None

    async def meet_in_region(
        self, here: Collection[int], demands: Demands, others: Iterable[Awaitable[str | None]]
    ) -> str | None:
        """As `meet`, while other nodes do the same. A region that is ahead outweighs a failure."""
        own = self.meet(here, demands, may_forward=True)
        answers = await asyncio.gather(own, *others, return_exceptions=True)
        if ahead := [answer for answer in answers if isinstance(answer, str)]:
            return ahead[0]
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return None

    async def keep_bound(self, partitions: Collection[int], demands: Demands) -> None:
        """Raise NotYetError once partitions of this node fail a staleness bound, if any."""
        while demands.are_binding and demands.staleness_s < math.inf:
            await asyncio.sleep(_LOOK_S)
            await self.meet(partitions, demands)

    async def _wait(self, partition: int, demands: Demands, wait_s: float) -> None:
        progress = self._view.progress
        if not await progress.until(lambda: self._lacking(partition, demands) is None, wait_s):
            origin = self._lacking(partition, demands)
            text = (
                f"changes from {origin} have not all arrived: retry, "
                "or use on_stale=forward or on_stale=serve"
            )
            raise NotYetError(progress.explain(text, origin, partition))

    def _lacking(self, partition: int, demands: Demands) -> str | None:
        """Name a region whose writes are lacking for what is demanded."""
        behind = self.state(partition).lacking(demands.positions.get(partition, {}), (), 0)
        if behind or demands.staleness_s == math.inf:
            return behind
        age_s = self._view.staleness.age_s
        regions = sorted(self._view.regions)
        return next((r for r in regions if age_s(partition, r) > demands.staleness_s), None)
