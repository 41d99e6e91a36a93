"""The 20 features of a link that a learnt model sees, and what they are made from."""

import itertools
import math
import statistics
from collections import deque
from typing import Final, NamedTuple

FEATURES: Final = {
    "last": "log(last sample / level); the level is the pool's 30 s forecast",
    "lag_1": "the same of the sample before",
    "lag_4": "4 before",
    "lag_16": "16 before",
    "average_2": "log(average of 2 samples / level)",
    "average_100": "log(average of 100 samples / level)",
    "median_30": "log(median of 30 samples / level)",
    "harmonic_5": "log(harmonic mean of 5 samples / level)",
    "least_10": "log(least of 10 samples / level)",
    "largest_10": "log(largest of 10 samples / level)",
    "deviation_10": "standard deviation of 10 samples / level",
    "step_10": "mean step between 10 samples / level",
    "rtt": "log(round trip / least round trip)",
    "retransmits": "log(1 + segments retransmitted in this second) / 10",
    "window_rate": "log(congestion window / round trip / level) / 10",
    "gap": "log(seconds since the previous sample) / 10",
    "day_sine": "sine of the time of day / 10",
    "day_cosine": "cosine of the time of day / 10",
    "workload": "share of bulk data / 10",
    "base_rtt": "log(least round trip / 100 ms) / 10",
}
_CLIP: Final = 3.0
_CONTEXT_SCALE: Final = 0.1  # brings the other features to the usual size of the log ratios
_UNIX_TIME_MIN_S: Final = 1e9  # smaller times count from the start of a trace
_DAY_S: Final = 86_400


class Observation(NamedTuple):
    """One sample of a saturated link. What was not recorded is 0."""

    at_s: float
    rate_mbit_s: float
    rtt_ms: float = 0.0
    retransmits: float = 0.0
    window_bytes: float = 0.0
    bulk_share: float = 0.0


class Features:
    """Computes the features of one link. They are scale-free, so one model fits any link rate."""

    def __init__(self) -> None:
        self._rates: deque[float] = deque(maxlen=30)
        self._fast = self._slow = 0.0
        self._count = 0
        self._previous_s = math.inf
        self._least_rtt_ms = math.inf

    def observe(self, sample: Observation, level: float) -> list[float]:
        """Return the features in the order of `FEATURES`, relative to a level above 0 Mbit/s."""
        features = self._of_rates(sample.rate_mbit_s, level) + self._of_context(sample, level)
        return [max(-_CLIP, min(_CLIP, value)) for value in features]

    def _of_rates(self, newest: float, level: float) -> list[float]:
        self._rates.append(newest)
        self._count += 1
        self._fast += max(0.5, 1 / self._count) * (newest - self._fast)
        self._slow += max(0.01, 1 / self._count) * (newest - self._slow)
        floor = level * math.exp(-_CLIP)
        rates = list(self._rates)
        ten, five = rates[-10:], rates[-5:]
        mean = sum(ten) / len(ten)
        summaries = (
            *(rates[max(-len(rates), -1 - lag)] for lag in (0, 1, 4, 16)),
            self._fast,
            self._slow,
            statistics.median(rates),
            len(five) / sum(1 / max(rate, floor) for rate in five),
            min(ten),
            max(ten),
        )
        steps = [abs(after - before) for before, after in itertools.pairwise(ten)] or [0.0]
        return [
            *(math.log(max(rate, floor) / level) for rate in summaries),
            math.hypot(*(rate - mean for rate in ten)) / math.sqrt(len(ten)) / level,
            sum(steps) / len(steps) / level,
        ]

    def _of_context(self, sample: Observation, level: float) -> list[float]:
        gap_s, self._previous_s = sample.at_s - self._previous_s, sample.at_s
        queueing = window_rate = base_rtt = 0.0
        if sample.rtt_ms > 0:
            self._least_rtt_ms = min(self._least_rtt_ms, sample.rtt_ms)
            queueing = math.log(sample.rtt_ms / self._least_rtt_ms)
            base_rtt = math.log(self._least_rtt_ms / 100)
            if sample.window_bytes > 0:
                window_rate = math.log(sample.window_bytes * 8e-3 / sample.rtt_ms / level)
        angle = math.tau * (sample.at_s % _DAY_S) / _DAY_S
        day = (math.sin(angle), math.cos(angle)) if sample.at_s > _UNIX_TIME_MIN_S else (0.0, 0.0)
        context = (
            math.log1p(max(0.0, sample.retransmits)),
            window_rate,
            math.log(max(gap_s, 1.0)),
            *day,
            sample.bulk_share,
            base_rtt,
        )
        return [queueing, *(_CONTEXT_SCALE * value for value in context)]
