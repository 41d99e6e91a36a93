"""What a path carries, learnt from the transfers on it. Pure: times are passed in.

Fetches, a session's window and transactions are all sized from such an estimate. It starts low,
because bytes that were sent cannot be held back, and reaches 16 MiB/s after four quick transfers.
"""

import math
from typing import Final

ROUND_S: Final = 1.0  # what one round of a backlog should take
ROUND_BYTES_MIN: Final = 16 << 10  # below this, latency and framing cost more than the records
FIRST_BYTES_PER_S: Final = 64 << 10
GROWTH: Final = 4  # a quick transfer proves little about a larger one: shapers let bursts pass
RECENT_S: Final = 7.0
BURST_BYTES_MIN: Final = 1 << 20  # a batch of the usual largest size; 4 s at 250 kB/s


class Throughput:
    """An estimate for one direction of a path.

    Attributes:
        bytes_per_s: Measured if `is_limit`; otherwise only as much as may be tried next.
    """

    def __init__(self, bytes_per_s: float = FIRST_BYTES_PER_S) -> None:
        self.bytes_per_s = bytes_per_s
        self.is_limit = False

    def bytes_in(self, seconds: float) -> int:
        """Return the size of a round that takes so long."""
        return max(ROUND_BYTES_MIN, int(self.bytes_per_s * seconds))

    def note(self, size_bytes: int, took_s: float, usual_s: float = ROUND_S) -> None:
        """Take a transfer. One that took at most `usual_s` may not have filled the path."""
        rate = size_bytes / max(took_s, ROUND_S / GROWTH)
        if took_s <= ROUND_S / GROWTH:
            self.is_limit = self.is_limit and rate < 2 * self.bytes_per_s
            self.bytes_per_s = max(self.bytes_per_s, rate)
        elif size_bytes >= ROUND_BYTES_MIN // 2:  # the time of a smaller one is mostly latency
            self.is_limit = True
            self.bytes_per_s = rate if took_s > usual_s else max(self.bytes_per_s, rate)

    def note_failure(self, size_bytes: int, waited_s: float) -> None:
        """Start again, well below a transfer that did not end in time."""
        if size_bytes > ROUND_BYTES_MIN and waited_s > ROUND_S:
            self.limit_to(min(FIRST_BYTES_PER_S, size_bytes / waited_s / 2))

    def limit_to(self, bytes_per_s: float) -> None:
        """Take note that the path carries, or allows, no more."""
        self.bytes_per_s, self.is_limit = min(self.bytes_per_s, bytes_per_s), True


class Burst:
    """How much may be on its way at once, whatever the estimate says.

    An estimate stays while the path is idle, but the path may have slowed down meanwhile. So what
    its transfers have allowed fades, as TCP's window does (RFC 7661).
    """

    def __init__(self) -> None:
        self.size_bytes = BURST_BYTES_MIN
        self._faded_s = -math.inf

    def allow(self, size_bytes: int) -> None:
        """Take a size that the path is ready for, by a transfer since the last `fade`."""
        self.size_bytes = max(self.size_bytes, size_bytes)

    def fade(self, now_s: float, half_life_s: float) -> None:
        """Let the time since the last call pass."""
        share = 0.5 ** ((now_s - self._faded_s) / half_life_s)
        self.size_bytes = max(BURST_BYTES_MIN, int(share * self.size_bytes))
        self._faded_s = now_s


class RecentRate:
    """The rate that status shows for a slow path. It is forgotten once nothing confirms it."""

    def __init__(self) -> None:
        self._mean = 0.0
        self._shown = 0
        self._noted_s = -math.inf

    def note(self, bytes_per_s: float, now_s: float) -> None:
        """Take a measurement. Small changes are not shown, because each one crosses the link."""
        weight = min(1.0, (now_s - self._noted_s) / (RECENT_S / 2))
        self._mean += weight * (bytes_per_s - self._mean)
        self._noted_s = now_s
        if not math.isclose(self._mean, self._shown, rel_tol=0.1):
            self._shown = math.ceil(self._mean)

    def at(self, now_s: float) -> int | None:
        """Return bytes a second, if the path has lately been the limit."""
        return self._shown if self._shown and now_s - self._noted_s <= RECENT_S else None
