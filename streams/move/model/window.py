"""How many bytes of a guest may be under way. Pure.

Whatever is under way when QEMU pauses the guest adds to the pause. So the window is a time at the
measured rate, which the source shortens while a pause may begin.
"""

from typing import Final

LONG_QUEUE_S: Final = 1.0
SHORT_QUEUE_S: Final = 0.05
_BYTES_MIN: Final = 128 << 10
_ROUND_TRIPS: Final = 2.5  # to arrive, and to repair a lost packet
_SMOOTHING: Final = 8


class Window:
    """Follows the target's confirmations.

    Attributes:
        queue_s: How long a message may wait beyond its round trips.
        least_rtt_s: The quickest confirmation; 0 before the first.
    """

    def __init__(self) -> None:
        self.queue_s = LONG_QUEUE_S
        self.bytes_s = 0.0
        self.least_rtt_s = 0.0
        self._rtt_s = 0.0

    @property
    def size_bytes(self) -> float:
        """The limit, after compression."""
        return max(_BYTES_MIN, self.bytes_s * self._allowed_s)

    @property
    def _allowed_s(self) -> float:
        return self.queue_s + _ROUND_TRIPS * self._rtt_s

    def observe(self, delivered_bytes: int, delivery_s: float) -> None:
        """Take the time until a message was confirmed, and all bytes confirmed in that time."""
        self.least_rtt_s = min(self.least_rtt_s or delivery_s, delivery_s)
        self._rtt_s = min(self._rtt_s or delivery_s, delivery_s)
        bytes_s = delivered_bytes / delivery_s
        if delivery_s <= self._allowed_s:
            self.bytes_s = max(self.bytes_s, bytes_s)
        elif self.size_bytes > _BYTES_MIN:
            self.bytes_s += (bytes_s - self.bytes_s) / _SMOOTHING
        else:  # the queue is other traffic's, and yielding to it would starve the move
            self._rtt_s = delivery_s / 2
