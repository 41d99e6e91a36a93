"""Joins a link's capacity estimate with the encoding controllers of its flows. Pure."""

import contextlib
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from transport.amst.capacity import CURRENT_S, Capacity, CapacityEstimator, Evidence, Measurement
from transport.amst.samples import SAMPLE_NS, LinkSample
from transport.amst.window import MIRROR_WINDOW_BYTES_MAX
from transport.hde.controller import THRESHOLD, EncodingController, Mode

STATE: Final = "state"
MIRROR: Final = "mirror"
_SHARE_MIN: Final = 0.25  # a flow below this share is not what fills the link
_SPARE_S: Final = 1.0  # an optional transfer must fit into the spare capacity of this time
# With queues, loss and a commit, an acknowledgement takes four; a partition gets a quarter.
_WINDOW_ROUND_TRIPS: Final = 16
_PAUSE_S: Final = 0.1  # how long a node may wait for a core: the period of a CPU quota
_QUEUED_S: Final = 0.5  # well above the delay with which a busy node reads reports
_AT_LIMIT: Final = 0.9
_HEARTBEAT_DELAY_MS: Final = 5  # in the two nodes


class LinkControl:
    """What one outgoing link has learnt; it outlives the link's sessions.

    Attributes:
        limit_bytes_s: The configured rate, which all links to the peer share; None for no limit.
        least_rtt_ms: By heartbeats, because TCP sees only as far as the next proxy.
        window_bytes_s: The rate that the streams' window allows for. It runs ahead of TCP.
        learn: Teaches the forecast the bytes per second of a burst or probe, and returns it.
    """

    def __init__(self) -> None:
        self.limit_bytes_s: float | None = None
        self.least_rtt_ms = 0.0
        self.window_bytes_s = 0.0
        self._goodput_bytes_s = 0.0
        self._estimator = CapacityEstimator()
        self.flows: dict[str, EncodingController] = {}
        self._waiting_bytes = 0
        self.learn: Callable[[float], Capacity | None] = lambda _: None
        self._forecast: Capacity | None = None
        self._burst_s = 0.0
        self._is_probing = False
        self._was_probing = False
        self._lacked_cpu = False
        self._measured_s = -math.inf

    @property
    def capacity(self) -> Capacity | None:
        """The newest estimate, at most the limit; None until the link has delivered something."""
        estimate, limit = self._estimator.capacity, self.limit_bytes_s
        if estimate is None or limit is None or estimate.bytes_s < limit:
            return estimate
        safe_bytes_s = min(limit, estimate.safe_bytes_s)
        evidence = Evidence.LIMIT if estimate.is_lower_bound else estimate.evidence
        return Capacity(limit, safe_bytes_s, age_s=estimate.age_s, evidence=evidence)

    def capacity_at(self, now_s: float) -> Capacity | None:
        """Return `capacity` with the exact age of a burst, to tell if two sessions shared it."""
        capacity = self.capacity
        if capacity is None or capacity.evidence is not Evidence.BURST:
            return capacity
        return capacity._replace(age_s=now_s - self._burst_s)

    @property
    def expected_bytes_s(self) -> float | None:
        """The last measurement, however old."""
        return self._estimator.last_measured_bytes_s

    @property
    def start_bytes_s(self) -> float:
        """The rate that a session's streams prepare for; 0 if none is known."""
        known_bytes_s = self.expected_bytes_s or (self._forecast.bytes_s if self._forecast else 0.0)
        return min(known_bytes_s, self.limit_bytes_s or math.inf)

    def begin_session(self, forecast: Capacity | None) -> None:
        """Take the forecast before the first sample does."""
        self._forecast = forecast

    @property
    def is_measuring(self) -> bool:
        """Whether the newest sample's goodput shows the capacity."""
        return self._estimator.is_measuring and not self._lacked_cpu

    def is_known_since(self, oldest_s: float) -> bool:
        """Tell whether the link is full, or was measured or probed after a time."""
        return self._estimator.is_measuring or self._measured_s >= oldest_s

    @contextlib.contextmanager
    def probing(self) -> Iterator[None]:
        """Measure no other traffic meanwhile: it gets only a part of the link."""
        self._is_probing = self._was_probing = True
        try:
            yield
        finally:
            self._is_probing = False

    def measure(self, measurement: Measurement, *, is_lower_bound: bool = False) -> None:
        """Take the rate of a burst or a probe."""
        if measurement.evidence is Evidence.BURST:
            is_sampled = measurement.at_s - self._measured_s < CURRENT_S
            if is_sampled or self._was_probing:
                return
            if is_lower_bound:  # it must not stand in for a probe
                bound = measurement._replace(evidence=Evidence.TRAFFIC)
                self._estimator.measure_at_least(bound, self._forecast)
                return
            self._burst_s = measurement.at_s
        self._measured_s = measurement.at_s
        limit = self.limit_bytes_s
        if limit is not None and measurement.bytes_s >= _AT_LIMIT * limit:  # the line may be wider
            self._estimator.forget_limit()
            self._estimator.measure_at_least(measurement._replace(bytes_s=limit), self._forecast)
        elif is_lower_bound:
            self._estimator.measure_at_least(measurement, self._forecast)
        else:
            self._estimator.measure(measurement, self.learn(measurement.bytes_s))

    def controller(
        self, flow: str, modes: Sequence[Mode], threshold: float = THRESHOLD
    ) -> EncodingController:
        """Return a flow's controller: that of the last session, if it had the same modes."""
        if flow not in self.flows or self.flows[flow].modes != tuple(modes):
            self.flows[flow] = EncodingController(modes, threshold)
        return self.flows[flow]

    def observe(
        self,
        sample: LinkSample,
        forecast: Capacity | None = None,
        *,
        lacked_cpu: bool = False,
        in_flight_bytes: int = 0,
    ) -> None:
        """Take a sample, and let each flow choose its mode for what the others leave."""
        self._forecast = forecast
        self._lacked_cpu = lacked_cpu and not self._was_surely_full(sample, in_flight_bytes)
        self._estimator.observe(self._trusted(sample), forecast, lacked_cpu=self._lacked_cpu)
        self._was_probing = self._is_probing
        if self.is_measuring:
            self._measured_s = sample.at_ns / SAMPLE_NS
        self._goodput_bytes_s = sample.goodput_bytes_per_s
        self._waiting_bytes = sample.queue_bytes + sample.unsent_bytes
        limit = _known_limit(self.capacity)
        for controller in self.flows.values():
            controller.known_bytes_s = self.capacity.safe_bytes_s if self.capacity else 0.0
            others = max(0.0, self._estimator.rate_bytes_s - controller.output_bytes_s)
            room = None if limit is None else max(limit - others, _SHARE_MIN * limit)
            elapsed_s = sample.duration_ns / SAMPLE_NS
            controller.decide(elapsed_s, room, is_behind=self._estimator.is_saturated)

    def _was_surely_full(self, sample: LinkSample, in_flight_bytes: int) -> bool:
        """Tell whether the rate limit was reached, or enough was queued to bridge a pause."""
        goodput = sample.goodput_bytes_per_s
        is_at_limit = self.limit_bytes_s is not None and goodput >= _AT_LIMIT * self.limit_bytes_s
        # A proxy takes all that the kernel has, so its queue shows only in the peer's reports.
        is_queued_on_path = in_flight_bytes > (self.least_rtt_ms / 1_000 + _QUEUED_S) * goodput
        return is_at_limit or is_queued_on_path or sample.unsent_bytes > _PAUSE_S * goodput

    def _trusted(self, sample: LinkSample) -> LinkSample:
        """Leave out what describes only the way to a proxy, or the wait behind our own probe."""
        if self.least_rtt_ms > 2 * sample.min_rtt_us / 1_000 + _HEARTBEAT_DELAY_MS:
            sample = replace(sample, delivered_bytes_per_s=0)
        if self._was_probing:
            sample = replace(sample, is_backlogged=False, starved_share=1.0)
        return sample

    def window_bytes(self) -> int:
        """Return how many uncommitted bytes of mirrored topics keep the link full."""
        coming_bytes_s = min(self.window_bytes_s, self.start_bytes_s)  # samples lag by a second
        path_bytes = max(self._goodput_bytes_s, coming_bytes_s) * self.least_rtt_ms / 1_000
        return min(int(_WINDOW_ROUND_TRIPS * path_bytes), MIRROR_WINDOW_BYTES_MAX)

    def forget_limit(self) -> None:
        """Measure anew, because an operator has changed the link's rate limit."""
        self._estimator.forget_limit()
        self._measured_s = -math.inf

    def has_room(self, size_bytes: int) -> bool:
        """Tell whether an optional transfer, such as a baseline, fits beside the traffic."""
        if self._estimator.is_saturated:
            return False
        # As measured: by a configured limit alone, an idle link would never get a large baseline.
        limit = _known_limit(self._estimator.capacity)
        return limit is None or size_bytes <= _SPARE_S * (limit - self._estimator.rate_bytes_s)

    def transfer_s(self, size_bytes: float) -> float | None:
        """Return how long the queue and so many more bytes take; None if the link is no limit."""
        if self.capacity is None or not self.capacity.is_limit or not self._estimator.is_saturated:
            return None
        return (self._waiting_bytes + size_bytes) / self.capacity.bytes_s

    def to_json(self, *, is_up: bool = True) -> dict[str, Any]:
        """Return capacity, utilisation and each flow's mode; None stands for unknown."""
        capacity, rate = self.capacity if is_up else None, self._estimator.rate_bytes_s
        return {
            "capacity_bytes_s": capacity and round(capacity.bytes_s),
            "capacity_is_lower_bound": capacity and capacity.is_lower_bound,
            "capacity_age_s": capacity and round(capacity.age_s, 1),
            "utilisation": capacity and round(min(1.0, rate / capacity.bytes_s), 4),
            "control": {flow: controller.to_json() for flow, controller in self.flows.items()},
        }


def _known_limit(capacity: Capacity | None) -> float | None:
    return capacity.safe_bytes_s if capacity is not None and capacity.is_limit else None
