"""How many bytes a session hands to its streams before they are reported. Pure.

TCP controls congestion; this window only bounds the time that a frame spends in socket buffers and
proxies. Those hold minutes of a thin link. Nothing urgent can overtake there, and a frame that
waits there looks lost.
"""

import math
from typing import Final

WINDOW_BYTES_MIN: Final = 64 << 10
MIRROR_WINDOW_BYTES_MAX: Final = 128 << 20  # of one class of mirrored topics
START_BYTES: Final = 192 << 10
_QUEUE_NS: Final = 1_000_000_000
_ROUND_TRIPS: Final = 3  # to arrive, and to repair a lost packet twice
_GROWTH_MAX: Final = 4  # in a round trip: ahead of slow start, yet not fooled by a shaper's burst


class StreamWindow:
    """What the link delivers in a second and a few round trips.

    Attributes:
        size_bytes: Only a late frame shrinks it, so a burst after a pause starts at full speed.
        rtt_ns: The least round trip since the link was idle.
    """

    def __init__(self) -> None:
        self.size_bytes = START_BYTES
        self.rtt_ns = math.inf
        self._report_wait_ns = 0.0

    @property
    def bytes_per_s(self) -> float:
        """The rate that its size allows for; 0 while the round trip is unknown."""
        return self.size_bytes * 1e9 / self._allowed_ns

    @property
    def _allowed_ns(self) -> float:
        return _QUEUE_NS + _ROUND_TRIPS * self.rtt_ns + self._report_wait_ns

    def observe_heartbeat(self, rtt_ms: float, report_wait_ms: float, *, is_idle: bool) -> None:
        """Take a round trip, and the part of it that was spent in queues on the way back.

        Only an idle link shows that the path has become longer: else it may be our own queue.
        """
        self.rtt_ns = rtt_ms * 1e6 if is_idle else min(self.rtt_ns, rtt_ms * 1e6)
        self._report_wait_ns = report_wait_ms * 1e6

    def observe(self, delivered_bytes: int, delivery_ns: int) -> None:
        """Take the time from sending a frame to its report, and all bytes reported in that time."""
        self.rtt_ns = min(self.rtt_ns, delivery_ns)
        allowed_ns = self._allowed_ns
        fitting_bytes = int(delivered_bytes * min(_GROWTH_MAX, allowed_ns / max(1, delivery_ns)))
        if delivery_ns <= allowed_ns:
            self.size_bytes = max(fitting_bytes, self.size_bytes)
            return
        if self.size_bytes == WINDOW_BYTES_MIN and delivered_bytes < 2 * WINDOW_BYTES_MIN:
            # Late with hardly anything in flight: the delay is not ours, so allow for it.
            self.rtt_ns = delivery_ns / _ROUND_TRIPS
        self.size_bytes = max(fitting_bytes, WINDOW_BYTES_MIN)
