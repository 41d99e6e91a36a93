"""How much a probe sends, and what it has found. Pure.

A probe keeps less than twice as much in flight as arrived in the last round trip. So it speeds up
until the link is full, and then adds less than one round trip to the queue that state shares.
"""

from typing import Final, NamedTuple

from transport.amst.bursts import Arrival, bytes_at, steady_rate, step_rates
from transport.amst.pacer import Pacer

SEND_S: Final = 1.5
_ROUND_TRIPS_MAX: Final = 14  # a distant link is not full after `SEND_S`
_GAIN: Final = 1.7
_PROCESSING_S: Final = 0.008  # for both nodes to get round to their sockets
_WINDOW_BYTES_MIN: Final = 3_000
_UNKNOWN_BYTES_S: Final = 2e6
_START_SHARE: Final = 1 / 8  # of the expected rate, which may be far too high by now


class ProbeResult(NamedTuple):
    """What the link carried, other traffic included; a lower bound if it was still growing."""

    bytes_s: float
    is_lower_bound: bool


class Probe:
    """One probe. Times count from its first byte.

    Args:
        bytes_max: What it may send.
        expected_bytes_s: The last measurement, however old.

    Attributes:
        rtt_s: The round trip of the path; set it before the first byte.
        pacer: Holds the probe and the other traffic together to the link's rate limit.
    """

    def __init__(self, bytes_max: int, expected_bytes_s: float | None) -> None:
        self.sent_bytes = 0
        self.pacer = Pacer()
        self.rtt_s = 0.0
        self._bytes_max = bytes_max
        self._start_bytes_s = _START_SHARE * (expected_bytes_s or _UNKNOWN_BYTES_S)
        self._arrivals = [Arrival(0.0, 0)]
        self._other_bytes = 0
        self._stopped_s: float | None = None

    @property
    def period_s(self) -> float:
        """From sending a byte on the empty path to hearing that it has arrived."""
        return self.rtt_s + _PROCESSING_S

    @property
    def duration_s(self) -> float:
        """How long it has run."""
        return self._arrivals[-1].at_s

    @property
    def is_done(self) -> bool:
        """Whether it has stopped, and all that it sent has arrived."""
        return self._stopped_s is not None and self._arrivals[-1].total_bytes >= self.sent_bytes

    @property
    def sending_s_max(self) -> float:
        """When it stops at the latest."""
        return max(SEND_S, _ROUND_TRIPS_MAX * self.period_s)

    def advance(self, now_s: float, arrived_bytes: int, other_bytes: int) -> int:
        """Take the totals of the probe and of the other traffic; return how much to send now."""
        now_ns = round(now_s * 1e9)
        arrived_bytes = max(arrived_bytes, self._arrivals[-1].total_bytes)
        self._arrivals.append(Arrival(now_s, arrived_bytes))
        self.pacer.book(other_bytes - self._other_bytes, now_ns)
        self._other_bytes = other_bytes
        if self._stopped_s is None and self._has_sent_enough(now_s):
            self._stopped_s = now_s
        if self._stopped_s is not None:
            return 0
        in_flight_bytes = self.sent_bytes - arrived_bytes
        room_bytes = int(self._window_bytes(now_s)) - in_flight_bytes
        room_bytes = min(room_bytes, self._bytes_max - self.sent_bytes)
        size_bytes = 0
        while size_bytes < room_bytes and not self.pacer.wait_s(now_ns):
            slice_bytes = min(room_bytes - size_bytes, self.pacer.slice_bytes)
            self.pacer.book(slice_bytes, now_ns)
            size_bytes += slice_bytes
        self.sent_bytes += size_bytes
        return size_bytes

    def result(self) -> ProbeResult:
        """Return what was found, once it `is_done`."""
        assert self._stopped_s is not None, "it is still sending"
        other_bytes_s = self._other_bytes / self.duration_s
        rates = self._rates(until_s=self._stopped_s + self.period_s)  # then the link runs empty
        if (rate := steady_rate(rates)) is not None:
            return ProbeResult(rate + other_bytes_s, is_lower_bound=False)
        reached_bytes_s = max([self.sent_bytes / self.duration_s, *rates[-1:]])
        return ProbeResult(reached_bytes_s + other_bytes_s, is_lower_bound=True)

    def _window_bytes(self, now_s: float) -> float:
        arrived_bytes = self._arrivals[-1].total_bytes
        recent_bytes = arrived_bytes - bytes_at(self._arrivals, now_s - self.period_s)
        start_bytes = self._start_bytes_s * self.period_s
        return max(_GAIN * recent_bytes, start_bytes - arrived_bytes, _WINDOW_BYTES_MIN)

    def _has_sent_enough(self, now_s: float) -> bool:
        if self.sent_bytes >= self._bytes_max or now_s >= self.sending_s_max:
            return True
        return now_s >= SEND_S and steady_rate(self._rates(now_s)) is not None

    def _rates(self, until_s: float) -> list[float]:
        arrivals = [arrival for arrival in self._arrivals if arrival.at_s <= until_s]
        return step_rates(arrivals, self.period_s)
