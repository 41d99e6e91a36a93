"""Tells a group that is a moment ahead of a copy from one that the copy cannot follow. Pure.

A consumer at the home often commits a record before that is stored here. That is no reason for
status to call its group behind.
"""

import math
from typing import Final, NamedTuple

WAIT_S: Final = 2.0


class CopyWait(NamedTuple):
    """Whether the copy of a partition keeps up with a group. A new one has no proof that it does.

    Attributes:
        offset: Of the source, which the copy must reach by `due_s`; None if it is not behind.
    """

    keeps_up: bool = False
    offset: int | None = None
    due_s: float = math.inf

    def after(self, offset: int, copied_to: int, now_s: float) -> "CopyWait":
        """Return the wait after a look at the group's offset and at the copy's position."""
        if offset <= copied_to:
            return CopyWait(keeps_up=True)
        if self.offset is None:
            return CopyWait(self.keeps_up, offset, now_s + WAIT_S)
        is_in_time = now_s <= self.due_s
        if copied_to < self.offset:
            return self._replace(keeps_up=self.keeps_up and is_in_time)
        return CopyWait(is_in_time, offset, now_s + WAIT_S)
