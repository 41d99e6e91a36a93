"""Holds a write back until the other regions' changes that its token covers have arrived."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from schemas.errors import NotYetError, PartitionNotHeldError
from streams.state.partitions.view import StateView
from streams.state.writes.own_log import WAIT_S
from streams.state.writes.requests import Change

_OPTIONAL_WAIT_S: Final = 2.0


class TokenWaits:
    """Under merge rules 2 every change needs what its token covers.

    Under rules 1, and without an owner, programs rely on writing counters, sets and concurrent
    fields while that cannot be had. Such a change is stored all the same, as unreviewed.
    """

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._silent_at: dict[int, dict[str, int]] = {}  # the vector at a partition's last timeout

    async def wait(self, changes: Sequence[Change]) -> set[int]:
        """Return the indexes of the changes that go on although their tokens are not met.

        Raises:
            NotYetError: What a change needs does not arrive.
            PartitionNotHeldError: That is not known here.
        """
        unmet = {index: change for index, change in enumerate(changes) if self._lacking(change)}
        if not unmet:
            return set()
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        for change in unmet.values():
            wait_s = WAIT_S if self._needs_token(change) else _OPTIONAL_WAIT_S
            left_s = max(0, began_s + wait_s - loop.time())
            await self._view.progress.until(partial(self._is_wait_over, change), left_s)
            if origin := self._lacking(change):
                self._give_up(change, origin)
        return {index for index, change in unmet.items() if self._lacking(change)}

    def _lacking(self, change: Change) -> str | None:
        """Name another region of which the change's writer may have seen more than we have."""
        state = self._view.store.partitions.get(change.partition)
        for region, end in (change.seen or {}).items():
            if region != self._view.region and (state is None or state.vector.get(region, 0) < end):
                return region
        return None

    def _needs_token(self, change: Change) -> bool:
        state = self._view.store.partitions.get(change.partition)
        return change.overwrites or (state is not None and state.merge_rules(self._view.region) > 1)

    def _is_wait_over(self, change: Change) -> bool:
        state = self._view.store.partitions.get(change.partition)
        origin = self._lacking(change)
        if state is None or origin is None:
            return True
        # During a cut only the first optional wait takes its time.
        silent_at = self._silent_at.get(change.partition, {})
        is_silent = silent_at.get(origin) == state.vector.get(origin, 0)
        return is_silent and not self._needs_token(change)

    def _give_up(self, change: Change, origin: str) -> None:
        state = self._view.store.partitions.get(change.partition)
        if not self._needs_token(change):
            if state is not None:
                self._silent_at[change.partition] = {origin: 0, **state.vector}
            return
        if state is None:
            raise PartitionNotHeldError(
                f"the token cannot be checked while partition {change.partition} has no reachable "
                "owner: try again, or write without it"
            )
        text = (
            f"this write depends on changes from {origin} that have not arrived: try again, or "
            "write in that region"
        )
        raise NotYetError(self._view.progress.explain(text, origin, change.partition))
