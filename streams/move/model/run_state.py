"""Reads from QEMU's migration stream whether the guest was running. Pure.

Neither monitor tells afterwards: the source says `postmigrate` and the target `paused`, also if
an operator paused the guest during the migration.
"""

import re
from typing import Final

LIVE_STATES: Final = ("running", "suspended")  # those that `cont` brings back
# The section's name; its instance, version and size; the run state.
_GLOBAL_STATE: Final = re.compile(rb"\x0bglobalstate\0{7}\x01\0{3}.([a-z-]{1,31})\0", re.DOTALL)
_OVERLAP_BYTES: Final = 64


class SavedRunState:
    """Follows a stream. `was_running` is final at its end: the section comes after the memory."""

    def __init__(self, *, was_running: bool) -> None:
        self.was_running = was_running
        self._tail = b""

    def feed(self, block: bytes) -> None:
        """Read the next block."""
        joined = self._tail + block
        if states := _GLOBAL_STATE.findall(joined):
            self.was_running = states[-1].decode() in LIVE_STATES
        self._tail = joined[-_OVERLAP_BYTES:]
