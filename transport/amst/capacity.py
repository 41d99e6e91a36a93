"""Estimates what a link can carry, whether or not it has ever been full. Pure.

A saturated link shows its capacity directly. Otherwise TCP's delivery rate says how fast recent
bursts arrived. That is only a lower bound, unless packets queue on the path at that rate.
A token bucket lets short bursts pass at line rate, so saturation always counts more.
"""

import math
import statistics
from collections import deque
from typing import Final, NamedTuple

from transport.amst.samples import LinkSample

LIMIT_MAX_AGE_S: Final = 600.0  # then the link may have become wider unnoticed
_RECENT_SAMPLES: Final = 10
_DELIVERY_SAMPLES: Final = 60
_SATURATED_RUN: Final = 2  # a single second may be a burst, or TCP's slow start
_RECOVERED: Final = 1.5  # carrying this multiple of the limit shows that it was only a dip
_QUEUE_DELAY_MIN_US: Final = 10_000
_QUEUE_LOAD_MIN: Final = 0.5  # below it, delayed ACKs explain a long round trip better


class Capacity(NamedTuple):
    """What a link can carry.

    Attributes:
        bytes_s: The best estimate.
        safe_bytes_s: What a sender can count on.
        is_lower_bound: The link has shown no limit lately, and may carry far more.
    """

    bytes_s: float
    safe_bytes_s: float
    is_lower_bound: bool = False


class CapacityEstimator:
    """Follows the samples of one link.

    Attributes:
        capacity: None until something was delivered.
    """

    def __init__(self) -> None:
        self.capacity: Capacity | None = None
        self._recent: deque[LinkSample] = deque(maxlen=_RECENT_SAMPLES)
        self._saturated: deque[float] = deque(maxlen=_RECENT_SAMPLES)
        self._delivered: deque[float] = deque(maxlen=_DELIVERY_SAMPLES)
        self._saturated_run = 0
        self._limit_bytes_s = math.inf
        self._limit_seen_s = -math.inf

    @property
    def rate_bytes_s(self) -> float:
        """Mean goodput of the last ten samples."""
        return statistics.fmean([sample.goodput_bytes_per_s for sample in self._recent] or [0.0])

    @property
    def is_saturated(self) -> bool:
        """Whether data has been waiting for the link for more than a moment."""
        return self._saturated_run >= _SATURATED_RUN

    def forget_limit(self) -> None:
        """Measure anew, because the link has changed."""
        self._limit_seen_s = -math.inf

    def observe(self, sample: LinkSample, forecast: Capacity | None = None) -> None:
        """Take a sample, and the forecast that was learnt from saturated seconds, if any."""
        now_s = sample.at_ns / 1e9
        self._recent.append(sample)
        if sample.goodput_bytes_per_s or sample.delivered_bytes_per_s:
            self._delivered.append(max(sample.delivered_bytes_per_s, sample.goodput_bytes_per_s))
        self._saturated_run = self._saturated_run + 1 if sample.is_saturated else 0
        if sample.is_saturated:
            self._saturated.append(sample.goodput_bytes_per_s)
        else:
            self._saturated.clear()
            if self._has_recovered():
                self.forget_limit()
        if self.is_saturated and sample.goodput_bytes_per_s:  # a cut link is not a narrow one
            self._limit_seen_s = now_s
            self.capacity = _checked(forecast, statistics.fmean(self._saturated))
            self._limit_bytes_s = self.capacity.bytes_s
        elif self.capacity is not None and now_s < self._limit_seen_s + LIMIT_MAX_AGE_S:
            carried = min(self.rate_bytes_s, sample.goodput_bytes_per_s)
            self.capacity = Capacity(
                max(self.capacity.bytes_s, carried), max(self.capacity.safe_bytes_s, carried)
            )
        elif self._delivered:
            carried = max(recent.goodput_bytes_per_s for recent in self._recent)
            delivered = max(statistics.median(self._delivered), carried)
            is_limit = self._is_queueing() and self.rate_bytes_s > _QUEUE_LOAD_MIN * delivered
            self.capacity = Capacity(delivered, delivered, is_lower_bound=not is_limit)
            if is_limit:
                self._limit_seen_s, self._limit_bytes_s = now_s, delivered

    def _has_recovered(self) -> bool:
        """Judge by ten free seconds: shapers and proxies deliver single seconds in bursts."""
        is_free = not any(sample.is_saturated for sample in self._recent)
        return is_free and self.rate_bytes_s > _RECOVERED * self._limit_bytes_s

    def _is_queueing(self) -> bool:
        delay_us = statistics.median(sample.rtt_us - sample.min_rtt_us for sample in self._recent)
        return len(self._recent) == _RECENT_SAMPLES and delay_us > _QUEUE_DELAY_MIN_US


def _checked(forecast: Capacity | None, measured: float) -> Capacity:
    """Return the forecast, unless the link has moved to a level that it has not learnt yet."""
    if forecast is not None and measured / 2 < forecast.bytes_s < 2 * measured:
        return forecast
    return Capacity(measured, measured)
