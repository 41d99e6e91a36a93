"""Holds a write back until the other regions' changes that its token covers have arrived."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from schemas.errors import NotYetError, PartitionNotHeldError
from streams.state.partitions.view import StateView
from streams.state.writes.own_log import WAIT_S
from streams.state.writes.requests import Change

_SILENCES_MAX: Final = 10_000  # a token can name any region


class TokenWaits:
    """A change that overwrites needs what its token covers.

    Counters, sets, concurrent fields and heartbeats merge in any order, and programs rely on
    writing them during a cut. After its wait, such a change is stored all the same, as unreviewed.
    """

    def __init__(self, view: StateView) -> None:
        self._view = view
        # By partition and origin: the offset at which that log stood still for a whole wait.
        self._silent_at: dict[tuple[int, str], int] = {}

    async def wait(self, changes: Sequence[Change]) -> set[int]:
        """Return the indexes of the changes that go on although their tokens are not met.

        Raises:
            NotYetError: What a change needs does not arrive.
            PartitionNotHeldError: That is not known here.
        """
        unmet = {
            index: change
            for index, change in enumerate(changes)
            if change.token and self._lacking(change)
        }
        if not unmet:
            return set()
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        vectors = {number: dict(self._vector(number)) for number in self._view.store.partitions}
        for change in unmet.values():
            left_s = max(0, began_s + WAIT_S - loop.time())
            is_over = await self._view.progress.until(partial(self._is_wait_over, change), left_s)
            if origin := self._lacking(change):
                self._refuse_overwrite(change, origin)
                if not is_over:
                    self._note_silence(origin, vectors)
        return {index for index, change in unmet.items() if self._lacking(change)}

    def _vector(self, partition: int) -> Mapping[str, int]:
        state = self._view.store.partitions.get(partition)
        return {} if state is None else state.vector

    def _lacking(self, change: Change) -> str | None:
        return change.lacking_origin(self._view.region, self._vector(change.partition))

    def _is_wait_over(self, change: Change) -> bool:
        state = self._view.store.partitions.get(change.partition)
        origin = self._lacking(change)
        if state is None or origin is None:
            return True
        is_silent = self._silent_at.get((change.partition, origin)) == state.vector.get(origin, 0)
        return is_silent and not change.overwrites

    def _note_silence(self, origin: str, vectors: Mapping[int, Mapping[str, int]]) -> None:
        """Spare later changes the wait, in each partition that still has these offsets."""
        if len(self._silent_at) >= _SILENCES_MAX:
            self._silent_at.clear()
        for partition, vector in vectors.items():
            self._silent_at[partition, origin] = vector.get(origin, 0)

    def _refuse_overwrite(self, change: Change, origin: str) -> None:
        if not change.overwrites:
            return
        if change.partition not in self._view.store.partitions:
            raise PartitionNotHeldError(
                f"the token cannot be checked while partition {change.partition} has no reachable "
                "owner: try again, or write without it"
            )
        raise unmet_token_error(self._view, origin, change.partition)


def unmet_token_error(view: StateView, origin: str, partition: int) -> NotYetError:
    """Return the answer to a change that cannot do without what its token covers."""
    text = (
        f"this write depends on changes from {origin} that have not arrived: try again, or "
        "write in that region"
    )
    return NotYetError(view.progress.explain(text, origin, partition))
