"""Holds sessions to a rate: a token bucket that serves their streams in turn. Pure.

The kernel's pacing alone does not. It spaces out whole segments, of up to 64 KiB, and leaves the
first ten of each connection alone, which at a low rate is minutes' worth of data.
"""

import sys
from typing import Final

BURST_S: Final = 0.1  # saved up at most, so that a thread that wakes late loses none of the rate
_SLICE_S: Final = 0.02
_SLICE_BYTES_MIN: Final = 256
_NS: Final = 1_000_000_000


class Pacer:
    """Each send books its bytes, and may go once all bytes booked before it are paid for.

    Attributes:
        bytes_per_s: None for no limit.
    """

    def __init__(self) -> None:
        self.bytes_per_s: float | None = None
        self._booked_bytes = 0
        self._paid_bytes = 0.0
        self._paid_ns = 0

    @property
    def slice_bytes(self) -> int:
        """How much to book at once; a whole frame may be a minute's worth."""
        rate = self.bytes_per_s  # read once: another thread may lift the limit
        return sys.maxsize if rate is None else max(_SLICE_BYTES_MIN, int(rate * _SLICE_S))

    def set_rate(self, bytes_per_s: float | None, now_ns: int) -> None:
        """Change the rate, also for sends that are waiting."""
        self._pay(now_ns)
        self.bytes_per_s = bytes_per_s

    def book(self, size_bytes: int, now_ns: int) -> int:
        """Count a send, and return its turn for `wait_s`."""
        self._pay(now_ns)
        self._booked_bytes += size_bytes
        return self._booked_bytes - size_bytes

    def wait_s(self, now_ns: int, turn: int | None = None) -> float:
        """Return how long a turn has to wait; without one, how long the next would."""
        self._pay(now_ns)
        owed_bytes = (self._booked_bytes if turn is None else turn) - self._paid_bytes
        return max(0.0, owed_bytes / self.bytes_per_s) if self.bytes_per_s else 0.0

    def _pay(self, now_ns: int) -> None:
        rate = self.bytes_per_s or 0.0
        paid_bytes = self._paid_bytes + rate * (now_ns - self._paid_ns) / _NS
        most_bytes = self._booked_bytes + rate * BURST_S
        self._paid_bytes = min(paid_bytes, most_bytes) if rate else most_bytes
        self._paid_ns = now_ns
