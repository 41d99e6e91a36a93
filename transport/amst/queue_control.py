"""Keeps the queue at a path's bottleneck short, by pacing its data streams. Pure.

Nothing overtakes in a router's queue, and several TCP streams keep it full. While a queue stands,
the streams deliver exactly what the line gives them. So they are held a little below that rate
until the queue is short, and a little above it while there is none.

The evidence is the kernel's round trips and acknowledgements, which a busy node does not distort.

A delay may not be ours: a competing flow, jitter or a longer route. Yielding to it would starve the
link. So a delay that stays while throughput falls is accepted, and tested again some seconds later.

A queue beyond a TCP proxy is invisible from here. TCP alone sets the rate outside Linux, below 130
kbit/s, and at round trips below 1 ms.
"""

import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final, NamedTuple

from transport.amst.samples import StreamReading

_NEAR_RTT_S: Final = 0.001  # a LAN, or a local proxy that hides the path
_STEP_S: Final = 0.15
_STEP_BYTES: Final = 64 << 10  # fewer packets show no rate
_STEP_S_MAX: Final = 4.0
_TARGET_S: Final = 0.005
_TARGET_RTT_SHARE: Final = 0.04
_BURST_BYTES: Final = 3_000  # the kernel paces a stream two packets at a time
_EMPTY_TARGETS: Final = 0.75
_CALM_TARGETS: Final = 2
_LONG_TARGETS: Final = 3
_PACED_S_MIN: Final = 0.03  # a busy host alone causes shorter delays
_FILLING: Final = 1.1  # while the rate still grows so much, a delay is no sign of a full line
_DRAIN_ROUNDS: Final = 3  # a quicker correction oscillates, because its effect shows a round later
_GAIN_MIN: Final = 0.8
_COST_MAX: Final = 0.1  # of throughput, while a long queue is drained
_SHORT_COST_MAX: Final = 0.04
_QUICK_ROUNDS: Final = 2
_SLOW_ROUNDS: Final = 6
_GROWTH: Final = 0.005  # in the first round without a queue; it doubles in each further one
_UNUSED_MAX: Final = 1.15  # a limit far above the rate would flood the queue once TCP follows
_EMPTY_ROUNDS_MAX: Final = 8
_CALM_ROUNDS_MAX: Final = 20
_RECENT_STEPS: Final = 12
_EMPTYING_EVERY_S: Final = 64
_ACCEPTED_MARGIN: Final = 1.25
_ACCEPTED_ROUNDS: Final = 32


class _Step(NamedTuple):
    """What a path's streams did between two readings.

    Attributes:
        shortened_s: By how much the least round trip fell.
        queue_s: At the end, without the accepted delay; `standing_s` is the lesser of both ends.
    """

    duration_s: float
    delivered_bytes_s: float
    sent_bytes_s: Sequence[float]
    least_rtt_s: float
    shortened_s: float
    queue_s: float
    standing_s: float
    is_backlogged: bool

    @property
    def round_s(self) -> float:
        """The time until a new rate shows."""
        return max(self.least_rtt_s + max(0.0, self.queue_s), self.duration_s)

    @property
    def rounds(self) -> float:
        return self.duration_s / self.round_s

    @property
    def target_s(self) -> float:
        """The queue that keeps the line busy. A slow session allows more, so it catches up."""
        bursts_s = len(self.sent_bytes_s) * _BURST_BYTES / self.delivered_bytes_s
        return max(_TARGET_S, _TARGET_RTT_SHARE * self.least_rtt_s) + bursts_s

    @property
    def is_queue_long(self) -> bool:
        return self.standing_s > _LONG_TARGETS * self.target_s

    @property
    def is_worth_pacing(self) -> bool:
        return self.is_backlogged and self.is_queue_long and self.standing_s > _PACED_S_MIN


@dataclass(slots=True)
class _Hold:
    """One stretch of pacing.

    Attributes:
        line_bytes_s: What the line gives us, as far as is known.
        mean_bytes_s: Delivered while a queue stood; `best_bytes_s` is the highest such mean.
        calm_rounds: Since a queue clearly stood. A short delay may be the path's own.
    """

    line_bytes_s: float
    mean_bytes_s: float
    best_bytes_s: float
    empty_rounds: float = 0.0
    calm_rounds: float = 0.0

    def follow(self, step: _Step) -> None:
        """Learn the line's rate while a queue stands, and try a higher one while none does."""
        is_calm = step.standing_s <= _CALM_TARGETS * step.target_s
        self.calm_rounds = self.calm_rounds + step.rounds if is_calm else 0.0
        if step.queue_s < _EMPTY_TARGETS * step.target_s or self.calm_rounds > _CALM_ROUNDS_MAX:
            if self.line_bytes_s < _UNUSED_MAX * step.delivered_bytes_s:
                self.line_bytes_s *= 1 + _GROWTH * 2**self.empty_rounds * step.rounds
            self.empty_rounds += step.rounds
            return
        self.empty_rounds = 0.0
        if step.queue_s < step.target_s:
            self.line_bytes_s *= 1 + _GROWTH * step.rounds
        if step.standing_s < step.target_s or not step.is_backlogged:
            return
        rounds = _QUICK_ROUNDS if step.is_queue_long else _SLOW_ROUNDS
        self.line_bytes_s += (step.delivered_bytes_s - self.line_bytes_s) * step.rounds / rounds
        weight = step.rounds / _SLOW_ROUNDS
        self.mean_bytes_s += (step.delivered_bytes_s - self.mean_bytes_s) * weight
        self.best_bytes_s = max(self.best_bytes_s, self.mean_bytes_s)


class QueueControl:
    """Follows the data streams of one path.

    Attributes:
        stream_bytes_s: What each of them may send; None leaves it to TCP.
        is_queue_short: They are paced, and their round trip is close to the empty path's.
    """

    def __init__(self) -> None:
        self.stream_bytes_s: float | None = None
        self.is_queue_short = False
        self._before: Mapping[int, StreamReading] = {}
        self._before_s = 0.0
        self._hold: _Hold | None = None
        self._recent_bytes_s: deque[float] = deque(maxlen=_RECENT_STEPS)
        self._accepted_s = 0.0
        self._retest_s = math.inf

    def observe(self, readings: Mapping[int, StreamReading], now_s: float, wall_s: float) -> None:
        """Take the kernel's counters by stream, about ten times a second."""
        duration_s = now_s - self._before_s
        pairs = [(self._before[n], now) for n, now in readings.items() if n in self._before]
        has_enough = sum(_delivered_bytes(*pair) for pair in pairs) >= _STEP_BYTES
        if pairs and duration_s < (_STEP_S if has_enough else _STEP_S_MAX):
            return
        self._before, self._before_s = readings, now_s
        if now_s >= self._retest_s:
            self._accepted_s, self._retest_s = 0.0, math.inf
            self._hold = self._hold and self._new_hold()
        step = _step(pairs, duration_s, self._accepted_s) if has_enough else None
        if step is None or step.least_rtt_s < _NEAR_RTT_S:
            self._recent_bytes_s.clear()
            self._hold = self.stream_bytes_s = None
        else:
            self._steer(step, now_s, wall_s)
        self.is_queue_short = (
            step is not None
            and self._hold is not None
            and step.queue_s + self._accepted_s <= _LONG_TARGETS * step.target_s
        )

    def _steer(self, step: _Step, now_s: float, wall_s: float) -> None:
        is_filling = step.delivered_bytes_s > _FILLING * max(self._recent_bytes_s, default=0.0)
        self._recent_bytes_s.append(step.delivered_bytes_s)
        if self._hold is None and step.is_worth_pacing and not is_filling:
            self._hold = self._new_hold()
        if (hold := self._hold) is None:
            return
        # A queue that never empties would pass for a part of the path.
        is_due = wall_s % _EMPTYING_EVERY_S < _QUICK_ROUNDS * step.round_s
        if is_due or step.shortened_s > _TARGET_S:
            self.stream_bytes_s = _stream_limit(_GAIN_MIN * hold.line_bytes_s, step.sent_bytes_s)
            return
        hold.follow(step)
        if hold.empty_rounds > _EMPTY_ROUNDS_MAX:
            self._hold = self.stream_bytes_s = None
            return
        gain = max(_GAIN_MIN, 1 + (step.target_s - step.queue_s) / (_DRAIN_ROUNDS * step.round_s))
        cost_max = _COST_MAX if step.is_queue_long else _SHORT_COST_MAX
        if step.queue_s > 0 and hold.line_bytes_s < (1 - cost_max) * hold.best_bytes_s:
            self._accept_delay(step, now_s, wall_s)
            hold.line_bytes_s, gain = hold.best_bytes_s, 1.0
        self.stream_bytes_s = _stream_limit(gain * hold.line_bytes_s, step.sent_bytes_s)

    def _new_hold(self) -> _Hold:
        """A step may have caught a lump or a gap: rely on what several steps have shown."""
        last_bytes_s = list(self._recent_bytes_s)[-2:]
        proven_bytes_s = max(min(last_bytes_s), fmean(self._recent_bytes_s))
        return _Hold(max(proven_bytes_s, *last_bytes_s), proven_bytes_s, proven_bytes_s)

    def _accept_delay(self, step: _Step, now_s: float, wall_s: float) -> None:
        self._accepted_s = _ACCEPTED_MARGIN * (self._accepted_s + step.queue_s)
        # Sessions that share a line can only drain it together, so all test again by the clock.
        period_s = 2 ** math.ceil(math.log2(_ACCEPTED_ROUNDS * step.round_s))
        self._retest_s = now_s + period_s - wall_s % period_s


def _delivered_bytes(before: StreamReading, now: StreamReading) -> int:
    """Include what waits behind a lost packet, which would otherwise count later, in a lump."""
    return now.acked_bytes + now.sacked_bytes - before.acked_bytes - before.sacked_bytes


def _least_rtt_us(readings: Iterable[StreamReading]) -> int:
    return min((reading.min_rtt_us for reading in readings if reading.min_rtt_us), default=0)


def _step(
    pairs: Sequence[tuple[StreamReading, StreamReading]], duration_s: float, accepted_s: float
) -> _Step:
    # The round trip of a stream that carries little is out of date.
    busiest = max(pairs, key=lambda pair: _delivered_bytes(*pair))
    least_rtt_us = _least_rtt_us(now for _, now in pairs)
    queues_s = [(reading.rtt_us - least_rtt_us) / 1e6 - accepted_s for reading in busiest]
    return _Step(
        duration_s,
        delivered_bytes_s=sum(_delivered_bytes(*pair) for pair in pairs) / duration_s,
        sent_bytes_s=[(now.sent_bytes - before.sent_bytes) / duration_s for before, now in pairs],
        least_rtt_s=least_rtt_us / 1e6,
        shortened_s=(_least_rtt_us(before for before, _ in pairs) - least_rtt_us) / 1e6,
        queue_s=queues_s[-1],
        standing_s=min(queues_s),
        is_backlogged=any(before.unsent_bytes and now.unsent_bytes for before, now in pairs),
    )


def _stream_limit(total_bytes_s: float, sent_bytes_s: Sequence[float]) -> float:
    """Return the one limit for all streams that gives the total; slow ones leave their part."""
    if 0 < sum(sent_bytes_s) < total_bytes_s:
        return total_bytes_s * max(sent_bytes_s) / sum(sent_bytes_s)
    rates = sorted(sent_bytes_s)
    return max(
        (total_bytes_s - sum(rates[:slow_count])) / (len(rates) - slow_count)
        for slow_count in range(len(rates))
    )
