"""How many data streams a link wants: one formula, asked once a second. Pure.

A stream has at most so much under way: what its send buffer holds and, under a congestion control
that takes loss for congestion, what loss leaves of its window. So a link wants

    streams = 1.25 x goodput x round trip / what one stream has under way

The quarter is what lets the number grow where more streams carry more; while send buffers are the
limit, the factor is 2. Where a queue stands in the path, more streams would only make it longer.

A new stream needs a dozen round trips to get up to speed. So a quiet link keeps those that its
capacity would need, up to the number that it starts with. On a far path it keeps twice as many,
which saves a round trip of slow start. If such a path is known to be wide, it keeps as many as fill
it after four round trips: nothing else lets a new connection send more.

Sources: for the window under loss Mathis et al., "The Macroscopic Behavior of the TCP Congestion
Avoidance Algorithm", 1997, and on long paths RFC 9438, 5.1 (with C = 0.4 and beta = 0.7).
"""

import math
from collections import deque
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from transport.amst.capacity import Capacity
from transport.amst.samples import LinkSample

START_COUNT: Final = 4
ASSUMED_BYTES_S: Final = 62.5e6  # of a link that has shown no limit
LOSS_BLIND: Final = frozenset({"bbr"})  # paces by measured rate: loss alone does not slow it
DECISIONS_MAX: Final = 256
_SECONDS: Final = 10  # that are looked at: a stream's start and a pause are over sooner
_RETIRE_NS: Final = 4_000_000_000  # on a busy link, the others have to take up each one's share
_RETIRE_ROUND_TRIPS: Final = 20  # bbr speeds up by a quarter in eight
_BUSY_COUNT: Final = 2  # one fills the line while bbr drains the other to measure the round trip
_FAR_RTT_US: Final = 250_000
_STARTED_BYTES: Final = 10 * 1_448 << 4  # TCP's first window (RFC 6928), after four round trips
_OPEN_SHARE: Final = 0.5  # of what a path holds: such congestion windows fill it in a round trip
_GROWTH: Final = 1.25
_BUFFER_GROWTH: Final = 2.0
_BUFFER_LIMITED_SHARE: Final = 0.1
_FULL_RTT_RATIO: Final = 1.25  # an empty path shows 1.00 to 1.06, a full one 1.2 to 2
_USABLE_BUFFER_SHARE: Final = 0.4  # measured: what a stream keeps in flight of its send buffer
_MSS_BYTES: Final = 1_448


@dataclass(frozen=True, slots=True)
class StreamLimits:
    """What is allowed.

    Attributes:
        least: Data streams that are always open, 1 at least.
        most: Data streams at most, 16 at most.
        send_buffer_bytes_max: The system's limit of a socket's send buffer.
    """

    least: int = 1
    most: int = 8
    send_buffer_bytes_max: int = 4 << 20


@dataclass(frozen=True, slots=True)
class Decision:
    """A change of the number of streams, and what it was made on.

    Attributes:
        at_ns: When, on the caller's monotonic clock.
        repeated_share: Repeated bytes among all sent, 0 to 1.
        rtt_ratio: Round trip by the least round trip; 1 is an empty path, 0 unknown.
    """

    at_ns: int
    before: int
    after: int
    goodput_bytes_per_s: float = 0.0
    repeated_share: float = 0.0
    rtt_ratio: float = 0.0


class StreamCount:
    """Decides how many data streams a link wants.

    Args:
        limits: What is allowed.

    Attributes:
        count: Data streams wanted now.
        decisions: The last changes, oldest first.
    """

    def __init__(self, limits: StreamLimits) -> None:
        self.count = min(max(START_COUNT, limits.least), limits.most)
        self.decisions: deque[Decision] = deque(maxlen=DECISIONS_MAX)
        self._repeated_shares: deque[float] = deque(maxlen=_SECONDS)
        self._saturated: deque[bool] = deque(maxlen=_SECONDS)
        self._wanted: deque[int] = deque([self.count], maxlen=_SECONDS)

    def begin(self, limits: StreamLimits, known_bytes_s: float, rtt_s: float) -> None:
        """Prepare for a session, whose streams are all new."""
        self.count = max(self.count, min(_quick_starting(known_bytes_s, rtt_s), limits.most))
        self._wanted.append(self.count)

    def observe(
        self,
        sample: LinkSample,
        limits: StreamLimits,
        capacity: Capacity | None = None,
        known_bytes_s: float = 0.0,
    ) -> int:
        """Take the last second into account; return how many data streams are wanted."""
        self._saturated.append(sample.is_saturated)
        if sample.min_rtt_us:  # else nothing is known of the path
            self._repeated_shares.append(sample.repeated_share)
            wanted = streams_for(sample, fmean(self._repeated_shares), limits.send_buffer_bytes_max)
            wanted = max(wanted, _kept_ready(sample, capacity, limits.send_buffer_bytes_max))
            if not any(self._saturated):
                wanted = max(wanted, self._kept_for_a_start(sample, known_bytes_s))
            is_full = sample.rtt_ratio > _FULL_RTT_RATIO
            self._wanted.append(min(wanted, self.count) if is_full else wanted)
        # Fewer only when all of the last seconds wanted fewer.
        count = max(self._wanted)
        if any(self._saturated):  # a transfer is not over because its source paused for a second
            pause_ns = max(_RETIRE_NS, _RETIRE_ROUND_TRIPS * sample.min_rtt_us * 1_000)
            is_due = not self.decisions or sample.at_ns - self.decisions[-1].at_ns >= pause_ns
            count = max(
                count, self.count - 1 if is_due and self.count > _BUSY_COUNT else self.count
            )
        count = min(max(limits.least, count), limits.most)
        if count != self.count:
            seen = sample.goodput_bytes_per_s, sample.repeated_share, sample.rtt_ratio
            self.decisions.append(Decision(sample.at_ns, self.count, count, *seen))
            self.count = count
        return count

    def _kept_for_a_start(self, sample: LinkSample, known_bytes_s: float) -> int:
        """Streams that have carried a transfer keep their windows, and need no others."""
        rtt_s = sample.min_rtt_us / 1e6
        count = _quick_starting(known_bytes_s, rtt_s)
        is_open = sample.congestion_window_bytes >= _OPEN_SHARE * known_bytes_s * rtt_s
        return min(count, self.count) if is_open else count


def _quick_starting(bytes_s: float, rtt_s: float) -> int:
    """Return how many new streams soon fill a far path. A near one is soon filled by any."""
    return math.ceil(bytes_s * rtt_s / _STARTED_BYTES) if rtt_s * 1e6 >= _FAR_RTT_US else 0


def _kept_ready(sample: LinkSample, capacity: Capacity | None, send_buffer_bytes_max: int) -> int:
    rate = ASSUMED_BYTES_S if capacity is None or capacity.is_lower_bound else capacity.bytes_s
    path_bytes = _BUFFER_GROWTH * rate * sample.min_rtt_us / 1e6
    most = 2 * START_COUNT if sample.min_rtt_us >= _FAR_RTT_US else START_COUNT
    return min(most, math.ceil(path_bytes / (_USABLE_BUFFER_SHARE * send_buffer_bytes_max)))


def streams_for(sample: LinkSample, loss_share: float, send_buffer_bytes_max: int) -> int:
    """Return how many streams carry what a link carried in a second, with room to grow."""
    rtt_s = sample.min_rtt_us / 1e6
    window_bytes = _USABLE_BUFFER_SHARE * send_buffer_bytes_max
    if loss_share and sample.congestion_control not in LOSS_BLIND:
        segments = 1.22 / math.sqrt(loss_share)
        if sample.congestion_control == "cubic":
            segments = max(segments, 1.054 * (rtt_s / loss_share) ** 0.75)
        window_bytes = min(window_bytes, segments * _MSS_BYTES)
    growth = _BUFFER_GROWTH if sample.send_buffer_limited_share > _BUFFER_LIMITED_SHARE else _GROWTH
    return max(1, math.ceil(growth * sample.goodput_bytes_per_s * rtt_s / window_bytes))
