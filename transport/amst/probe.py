"""How much a probe sends, and what it has found. Pure.

A probe keeps less than twice as much in flight as the link has lately delivered in a round trip.
So it speeds up until the link is full, and then adds less than one round trip to its queue.

Source: the rate samples are those of BBR (draft-cheng-iccrg-delivery-rate-estimation).
"""

import itertools
import math
from collections import deque
from typing import Final, NamedTuple

from transport.amst.bursts import Arrival, bytes_at
from transport.amst.pacer import Pacer

SEND_S: Final = 1.5
_LAST_SEND_S: Final = 1.75  # if the link has not been seen full by then
_ROUND_TRIPS_MIN: Final = 6  # until then, the pacing of new connections looks like a queue
_ROUND_TRIPS_MAX: Final = 18  # a distant link takes longer to fill
_LINK_S_MAX: Final = 1.9  # its bytes, in seconds of the link
_GAIN: Final = 1.75
_MEMORY_PERIODS: Final = 3
_ALMOST_FULL: Final = 0.6  # of the best rate: one more round trip fills the link
_FULL_PERIODS: Final = 2.5
_STALL_S: Final = 0.25
_QUEUED: Final = 1.15  # round trips: a write that took less has met no queue
_FULL_S_MIN: Final = 0.2
_PERIOD_S_MIN: Final = 0.01  # for both nodes to get round to their sockets
_WINDOW_BYTES_MIN: Final = 3_000
_BUFFERED_BYTES: Final = 64 << 10  # what the kernel surely takes in one turn of the loop
_UNFED_SHARE_MAX: Final = 0.2
_UNKNOWN_BYTES_S: Final = 2e6
_START_SHARE: Final = 1 / 8  # of the expected rate, which may be far too high by now


class ProbeResult(NamedTuple):
    """What the link carried, other traffic included; a lower bound unless it was steady.

    Attributes:
        lacked_cpu: It was steady, but the node paused too much to keep the link full.
    """

    bytes_s: float
    is_lower_bound: bool
    lacked_cpu: bool = False


class _Write(NamedTuple):
    sent_bytes: int  # in all, with this write
    arrived: Arrival  # at its time


class _RateSample(NamedTuple):
    at_s: float
    bytes_s: float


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
        self.expected_bytes_s = expected_bytes_s or _UNKNOWN_BYTES_S
        self._start_bytes_s = _START_SHARE * self.expected_bytes_s
        self._arrivals = [Arrival(0.0, 0)]
        self._writes: deque[_Write] = deque()  # in flight
        self._peaks: deque[_RateSample] = deque()  # recent ones, the highest first
        self._records: list[_RateSample] = []  # each higher than all before
        self._full_since_s: float | None = None
        self._unqueued_s = 0.0
        self._paced_s = -1.0
        self._other = [Arrival(0.0, 0)]
        self._progress_s = 0.0
        self._stalled_s = math.inf
        self._stopped_s: float | None = None

    @property
    def period_s(self) -> float:
        """From sending a byte on the empty path to hearing that it has arrived."""
        return max(self.rtt_s, _PERIOD_S_MIN)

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
        return max(_LAST_SEND_S, _ROUND_TRIPS_MAX * self.period_s)

    def advance(self, now_s: float, arrived_bytes: int, other_bytes: int) -> int:
        """Take the totals of the probe and of the other traffic; return how much to send now."""
        now_ns = round(now_s * 1e9)
        arrived_bytes = max(arrived_bytes, self._arrivals[-1].total_bytes)
        if arrived_bytes > self._arrivals[-1].total_bytes:
            self._note_progress(now_s)
        self._arrivals.append(Arrival(now_s, arrived_bytes))
        self._sample_rate(now_s, arrived_bytes)
        self.pacer.book(other_bytes - self._other[-1].total_bytes, now_ns)
        if other_bytes > self._other[-1].total_bytes:
            self._other.append(Arrival(now_s, other_bytes))
        if self._stopped_s is None and self._has_sent_enough(now_s):
            self._stopped_s = now_s
            self._full_since_s = self._full_since(now_s)
        if self._stopped_s is not None:
            return 0
        in_flight_bytes = self.sent_bytes - arrived_bytes
        room_bytes = int(self._window_bytes()) - in_flight_bytes
        room_bytes = min(room_bytes, self._bytes_max - self.sent_bytes)
        size_bytes = 0
        while size_bytes < room_bytes and not self.pacer.wait_s(now_ns):
            slice_bytes = min(room_bytes - size_bytes, self.pacer.slice_bytes)
            self.pacer.book(slice_bytes, now_ns)
            size_bytes += slice_bytes
        if size_bytes < room_bytes:
            self._paced_s = now_s
        self.sent_bytes += size_bytes
        if size_bytes:
            self._writes.append(_Write(self.sent_bytes, self._arrivals[-1]))
        return size_bytes

    def result(self, *, lacked_cpu: bool = False) -> ProbeResult:
        """Return what was found, once it `is_done`."""
        assert self._stopped_s is not None, "it is still sending"
        end_s = min(self._stopped_s + self.period_s, self.duration_s)  # then the link runs empty
        drained_s = min(self._stopped_s + _GAIN * self.period_s, self.duration_s)
        since_s = self._full_since_s or self._full_since(drained_s)
        start_s = since_s or max(0.0, end_s - max(self.period_s, _FULL_S_MIN))
        arrived_bytes = bytes_at(self._arrivals, end_s) - bytes_at(self._arrivals, start_s)
        arrived_bytes += bytes_at(self._other, end_s) - bytes_at(self._other, start_s)
        rate = max(arrived_bytes / (end_s - start_s), _WINDOW_BYTES_MIN / self.duration_s)
        if since_s is None or self._stalled_s < self._stopped_s:
            return ProbeResult(rate, is_lower_bound=True)
        fell_short = lacked_cpu and self._unfed_share(rate, start_s, end_s) > _UNFED_SHARE_MAX
        return ProbeResult(rate, is_lower_bound=fell_short, lacked_cpu=fell_short)

    def _unfed_share(self, bytes_s: float, start_s: float, end_s: float) -> float:
        """Return for how much of a time our pauses may have outlasted the link's queue."""
        queue_s = min(_GAIN * self.period_s - self.rtt_s, _BUFFERED_BYTES / bytes_s)
        bridged_s = queue_s / 2  # a count may wait through two pauses
        unfed_s = sum(
            max(0.0, min(after.at_s, end_s) - max(before.at_s + bridged_s, start_s))
            for before, after in itertools.pairwise(self._arrivals)
        )
        return unfed_s / (end_s - start_s)

    def _note_progress(self, now_s: float) -> None:
        """A cut link is not a narrow one. But on a thin link, a single packet takes long."""
        packets_s = 2 * _WINDOW_BYTES_MIN / self._records[-1].bytes_s if self._records else _STALL_S
        if now_s - self._progress_s > _GAIN * self.period_s + _STALL_S + packets_s:
            self._stalled_s = min(self._stalled_s, self._progress_s)
        self._progress_s = now_s

    def _sample_rate(self, now_s: float, arrived_bytes: int) -> None:
        """Time the newest write that has arrived, so that counts that come in a lump do no harm."""
        before = None
        while self._writes and self._writes[0].sent_bytes <= arrived_bytes:
            before = self._writes.popleft().arrived
        if before is None:
            return
        delay_s = max(now_s - before.at_s, self.rtt_s, 1e-3)
        if delay_s < _QUEUED * self.rtt_s and self._paced_s < before.at_s:
            self._unqueued_s = now_s
        sample = _RateSample(now_s, (arrived_bytes - before.total_bytes) / delay_s)
        if not self._records or sample.bytes_s > self._records[-1].bytes_s:
            self._records.append(sample)
        while self._peaks and self._peaks[-1].bytes_s <= sample.bytes_s:
            self._peaks.pop()
        self._peaks.append(sample)
        while self._peaks[0].at_s < now_s - max(_MEMORY_PERIODS * self.period_s, _FULL_S_MIN):
            self._peaks.popleft()

    def _window_bytes(self) -> float:
        bytes_s = _GAIN * self._peaks[0].bytes_s if self._peaks else self._start_bytes_s
        # On a thin link, a packet's own time on the line is much of its round trip.
        return bytes_s * self.period_s + _WINDOW_BYTES_MIN

    def _has_sent_enough(self, now_s: float) -> bool:
        if self.sent_bytes >= self._bytes_max or now_s >= self.sending_s_max:
            return True
        if now_s < max(SEND_S, _ROUND_TRIPS_MIN * self.period_s) or not self._is_queueing(now_s):
            return False
        has_used_link = self.sent_bytes >= _LINK_S_MAX * self._records[-1].bytes_s
        return has_used_link or self._full_since(now_s) is not None

    def _is_queueing(self, now_s: float) -> bool:
        return bool(self._records) and now_s - self._unqueued_s >= self.period_s

    def _full_since(self, now_s: float) -> float | None:
        """Return when the rate stopped growing, if that is long enough ago to be sure."""
        if not self._is_queueing(now_s):
            return None
        almost_bytes_s = _ALMOST_FULL * self._records[-1].bytes_s
        almost_s = next(at_s for at_s, bytes_s in self._records if bytes_s >= almost_bytes_s)
        since_s = almost_s + self.period_s
        is_sure = now_s - since_s >= max(_FULL_PERIODS * self.period_s, _FULL_S_MIN)
        return since_s if is_sure else None
