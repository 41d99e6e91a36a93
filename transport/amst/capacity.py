"""What is known of a link's capacity. Pure.

Only a full link shows its capacity: in saturated seconds, a long burst or a probe. Without a recent
measurement, the rate at which data arrived is a lower bound, and the link may carry far more.
So is a rate that was taken while the node lacked CPU.
"""

import enum
import statistics
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from transport.amst.samples import LinkSample

LIMIT_MAX_AGE_S: Final = 600.0  # then the link may have changed unnoticed
CURRENT_S: Final = 2.0  # evidence of this age is from the newest samples
_RECENT_SAMPLES: Final = 10
_DELIVERY_SAMPLES: Final = 60
_SATURATED_RUN: Final = 2  # a single second may be a burst, or TCP's slow start
_LACKING_SHARE_MAX: Final = 0.25  # of the seconds in a mean; fewer without CPU hardly lower it
_BURST_S_MIN: Final = 0.4
_NEW_LEVEL: Final = 1.4
_RECOVERED: Final = 1.5  # carrying this multiple of the limit shows that it was only a dip


class Knowledge(enum.StrEnum):
    """What a rate says about a link's capacity."""

    MEASURED = "measured"
    LOWER_BOUND = "lower_bound"
    UNKNOWN = "unknown"


class Evidence(enum.StrEnum):
    """Where a rate comes from."""

    SATURATION = "saturation"
    """Data waited for the link for two seconds or more."""
    BURST = "burst"
    """Traffic filled the link for half a second, and for at least five round trips."""
    PROBE = "probe"
    """A probe measured the link."""
    STORED = "stored"
    """The node measured the link before its restart."""
    TRAFFIC = "traffic"
    """Traffic did not fill the link, so the rate is only a lower bound."""
    LIMIT = "limit"
    """The link has been seen to carry all that `link.pacing_mbit_s` allows."""


class Capacity(NamedTuple):
    """What a link can carry.

    Attributes:
        bytes_s: The best estimate.
        safe_bytes_s: What a sender can count on.
        is_lower_bound: The link has shown no limit lately, and may carry far more.
        age_s: Of the evidence.
        lacked_cpu: Data waited, but perhaps for the node and not for the link: a lower bound.
    """

    bytes_s: float
    safe_bytes_s: float
    is_lower_bound: bool = False
    age_s: float = 0.0
    evidence: Evidence = Evidence.SATURATION
    lacked_cpu: bool = False

    @property
    def is_limit(self) -> bool:
        """Whether no more gets through now, be it for the link or for the node's CPU."""
        return self.lacked_cpu or not self.is_lower_bound


class Measurement(NamedTuple):
    """A rate that a link has carried, and when, on the clock of its samples."""

    bytes_s: float
    at_s: float
    evidence: Evidence
    lacked_cpu: bool = False


def knowledge_of(capacity: Capacity | None) -> Knowledge:
    """Return what an estimate, or the lack of one, says."""
    if capacity is None:
        return Knowledge.UNKNOWN
    return Knowledge.LOWER_BOUND if capacity.is_lower_bound else Knowledge.MEASURED


def combined(sessions: Iterable[Capacity]) -> Capacity | None:
    """Return the capacity towards a peer from those of the sessions with its nodes."""
    estimates = list(sessions)
    measured = [estimate for estimate in estimates if estimate.is_limit]
    if not measured:
        return max(estimates, default=None)
    newest = min(measured, key=lambda estimate: estimate.age_s)
    if newest.evidence not in (Evidence.SATURATION, Evidence.BURST):
        return newest
    together_s = _BURST_S_MIN if newest.evidence is Evidence.BURST else CURRENT_S
    sharing = [  # sessions that filled the link together each measured a part of it
        estimate
        for estimate in measured
        if estimate.evidence is newest.evidence and estimate.age_s <= newest.age_s + together_s
    ]
    lacked_cpu = any(estimate.lacked_cpu for estimate in sharing)
    return newest._replace(
        is_lower_bound=lacked_cpu,
        lacked_cpu=lacked_cpu,
        bytes_s=sum(estimate.bytes_s for estimate in sharing),
        safe_bytes_s=sum(estimate.safe_bytes_s for estimate in sharing),
    )


class CapacityEstimator:
    """Follows the samples and measurements of one link.

    Attributes:
        capacity: None until something was delivered.
        last_measured_bytes_s: However old; None if the link was never full.
    """

    def __init__(self) -> None:
        self.capacity: Capacity | None = None
        self.last_measured_bytes_s: float | None = None
        self._recent: deque[LinkSample] = deque(maxlen=_RECENT_SAMPLES)
        self._saturated: deque[float] = deque(maxlen=_RECENT_SAMPLES)
        self._lacked_cpu: deque[bool] = deque(maxlen=_RECENT_SAMPLES - 1)
        self._delivered: deque[Measurement] = deque(maxlen=_DELIVERY_SAMPLES)
        self._limit: Measurement | None = None
        self._probed_bound: Measurement | None = None
        self._first_sample_s: float | None = None

    @property
    def rate_bytes_s(self) -> float:
        """Mean goodput of the last ten samples."""
        return statistics.fmean([sample.goodput_bytes_per_s for sample in self._recent] or [0.0])

    @property
    def is_saturated(self) -> bool:
        """Whether data has been waiting for the link for more than a moment."""
        return len(self._saturated) >= _SATURATED_RUN

    @property
    def is_measuring(self) -> bool:
        """Whether it is saturated and data arrives: a cut link is not a narrow one."""
        return self.is_saturated and all(list(self._saturated)[-_SATURATED_RUN:])

    def forget_limit(self) -> None:
        """Measure anew, because the link has changed."""
        self._limit = None
        self.capacity = self._lower_bound(self._recent[-1].at_ns / 1e9) if self._recent else None

    def measure(self, measurement: Measurement, forecast: Capacity | None = None) -> None:
        """Take the rate of a full link, and the forecast that has learnt it."""
        self._limit = measurement
        if not measurement.lacked_cpu:
            self.last_measured_bytes_s = measurement.bytes_s
        self._probed_bound = None
        self._delivered.clear()  # from before a drop, they would be no lower bound
        self._update(measurement.at_s, forecast)

    def measure_at_least(self, measurement: Measurement, forecast: Capacity | None) -> None:
        """Take the rate of a probe or burst that may not have filled the link."""
        self._probed_bound = measurement
        if self._limit is not None and measurement.bytes_s > _NEW_LEVEL * self._limit.bytes_s:
            self._limit = None
        self._update(measurement.at_s, forecast)

    def observe(
        self, sample: LinkSample, forecast: Capacity | None = None, *, lacked_cpu: bool = False
    ) -> None:
        """Take a sample, and the forecast that was learnt from measurements, if any."""
        now_s = sample.at_ns / 1e9
        self._recent.append(sample)
        self._restore(now_s, forecast)
        if sample.is_saturated:
            self._saturated.append(sample.goodput_bytes_per_s)
        else:
            self._saturated.clear()
            self._lacked_cpu.clear()
        if self.is_measuring:
            carrying = [rate for rate in self._saturated if rate]
            self._lacked_cpu.append(lacked_cpu)
            is_bound = statistics.fmean(self._lacked_cpu) > _LACKING_SHARE_MAX
            mean = statistics.fmean(carrying[1:])
            self.measure(Measurement(mean, now_s, Evidence.SATURATION, is_bound))
        elif self._has_recovered():
            self._limit = None
        if rate := max(sample.delivered_bytes_per_s, sample.goodput_bytes_per_s):
            self._delivered.append(Measurement(rate, now_s, Evidence.TRAFFIC))
        self._update(now_s, forecast)

    def _restore(self, now_s: float, forecast: Capacity | None) -> None:
        if self._first_sample_s is None:
            self._first_sample_s = now_s
        if forecast is None or self.last_measured_bytes_s is not None:
            return
        measured_s = now_s - forecast.age_s
        if measured_s < self._first_sample_s:
            self._limit = Measurement(forecast.bytes_s, measured_s, Evidence.STORED)
            self.last_measured_bytes_s = forecast.bytes_s

    def _update(self, now_s: float, forecast: Capacity | None) -> None:
        limit = self._limit
        if limit is None or now_s >= limit.at_s + LIMIT_MAX_AGE_S:
            self.capacity = self._lower_bound(now_s)
            return
        estimate = _checked(None if limit.lacked_cpu else forecast, limit.bytes_s)
        carried = self._carried_since(limit)
        self.capacity = Capacity(
            max(estimate.bytes_s, carried),
            max(estimate.safe_bytes_s, carried),
            age_s=max(0.0, now_s - limit.at_s),
            evidence=limit.evidence,
            is_lower_bound=limit.lacked_cpu,
            lacked_cpu=limit.lacked_cpu,
        )

    def _lower_bound(self, now_s: float) -> Capacity | None:
        while len(self._delivered) > 1 and self._delivered[0].at_s < now_s - LIMIT_MAX_AGE_S:
            self._delivered.popleft()
        bounds = [self._probed_bound] if self._probed_bound else []
        if self._delivered:
            typical = statistics.median(delivery.bytes_s for delivery in self._delivered)
            rate = max([typical, *(sample.goodput_bytes_per_s for sample in self._recent)])
            bounds.append(self._delivered[-1]._replace(bytes_s=rate))
        best = max(
            (bound for bound in bounds if now_s < bound.at_s + LIMIT_MAX_AGE_S), default=None
        )
        if best is None:
            return None
        age_s = max(0.0, now_s - best.at_s)
        return Capacity(
            best.bytes_s,
            best.bytes_s,
            is_lower_bound=True,
            age_s=age_s,
            evidence=best.evidence,
            lacked_cpu=best.lacked_cpu,
        )

    def _carried_since(self, limit: Measurement) -> float:
        """Judge by ten seconds: shapers and proxies deliver single seconds in bursts."""
        later = (sample for sample in self._recent if sample.at_ns / 1e9 > limit.at_s + 1)
        return sum(sample.goodput_bytes_per_s for sample in later) / _RECENT_SAMPLES

    def _has_recovered(self) -> bool:
        limit = self._limit
        return limit is not None and self._carried_since(limit) > _RECOVERED * limit.bytes_s


def _checked(forecast: Capacity | None, measured: float) -> Capacity:
    """Return the forecast, unless the link has moved to a level that it has not learnt yet."""
    if forecast is not None and 1 / _NEW_LEVEL < forecast.bytes_s / measured < _NEW_LEVEL:
        return forecast
    return Capacity(measured, measured)
