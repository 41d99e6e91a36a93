"""What heartbeats show of a path's delays. Pure."""

from collections import deque
from typing import Final

_HEARTBEATS: Final = 600  # the two clocks drift little in so many


class Delays:
    """Follows the heartbeats that one end of a session receives.

    Attributes:
        least_rtt_ms: The round trip without queues; 0 until a heartbeat was echoed.
        incoming_queue_ms: How long the last heartbeat waited in queues on its way here.
    """

    def __init__(self) -> None:
        self.least_rtt_ms = 0.0
        self.incoming_queue_ms = 0
        self._transits_ms: deque[int] = deque(maxlen=_HEARTBEATS)
        self._rtts_ms: deque[float] = deque(maxlen=_HEARTBEATS)

    def observe(self, transit_ms: int, rtt_ms: float | None) -> None:
        """Take a heartbeat; `transit_ms` is our clock at its arrival less the peer's at sending."""
        self._transits_ms.append(transit_ms)
        self.incoming_queue_ms = transit_ms - min(self._transits_ms)
        if rtt_ms is not None:
            self._rtts_ms.append(rtt_ms)
            self.least_rtt_ms = min(self._rtts_ms)
