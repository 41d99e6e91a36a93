"""Keeps a node that was fenced from fencing back, unless its consumer group still counts on it.

A node that the group has expelled keeps its assignment until it reaches the coordinator again. If
it opened a new writer meanwhile, it would fence its successor, which would do the same in turn.
"""

from schemas.errors import LogError, WriterFencedError
from streams.ownership.assignment import Confirm


class GroupMembership:
    """Whether a node may fence others on the strength of one assignment.

    Args:
        confirm: Asks the group. Without it, the assignment always holds.
    """

    def __init__(self, confirm: Confirm | None = None) -> None:
        self._confirm = confirm
        self._fence_count = 0
        self._confirmed_count = 0  # of the fences that preceded the last confirmed request

    def note_failure(self, error: Exception) -> None:
        """Note why a writer failed. Only a fence casts doubt on the assignment."""
        if isinstance(error, WriterFencedError):
            self.doubt()

    def doubt(self) -> None:
        """Note a failure that may hide a fence, such as a transaction that has timed out."""
        self._fence_count += 1

    async def confirm(self) -> None:
        """Ask the group now, fenced or not; raises LogError unless the assignment is current."""
        if self._confirm is not None:
            await self._confirm()

    async def require(self) -> None:
        """Return once the group has confirmed the assignment after the last fence, if any.

        Raises:
            WriterFencedError: It has not; try again later.
        """
        while self._confirm is not None and self._confirmed_count < self._fence_count:
            fence_count = self._fence_count
            try:
                await self._confirm()
            except LogError as error:
                raise WriterFencedError(
                    "this node was fenced or timed out, and waits until its consumer group "
                    f"confirms that it is still a member: {error}"
                ) from error
            self._confirmed_count = max(self._confirmed_count, fence_count)
