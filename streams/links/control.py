"""Joins a link's capacity estimate with the encoding controllers of its flows. Pure."""

from collections.abc import Sequence
from typing import Any, Final

from transport.amst.capacity import Capacity, CapacityEstimator
from transport.amst.samples import SAMPLE_NS, LinkSample
from transport.amst.window import MIRROR_WINDOW_BYTES_MAX
from transport.hde.controller import THRESHOLD, EncodingController, Mode

STATE: Final = "state"
MIRROR: Final = "mirror"
_SHARE_MIN: Final = 0.25  # a flow below this share is not what fills the link
_SPARE_S: Final = 1.0  # an optional transfer must fit into the spare capacity of this time
# With queues, loss and a commit, an acknowledgement takes four; a partition gets a quarter.
_WINDOW_ROUND_TRIPS: Final = 16


class LinkControl:
    """What one outgoing link has learnt; it outlives the link's sessions.

    Attributes:
        limit_bytes_s: The link's part of the configured rate; None for no limit.
        least_rtt_ms: By heartbeats, because TCP sees only as far as the next proxy.
    """

    def __init__(self) -> None:
        self.limit_bytes_s: float | None = None
        self.least_rtt_ms = 0.0
        self._goodput_bytes_s = 0.0
        self._estimator = CapacityEstimator()
        self.flows: dict[str, EncodingController] = {}
        self._waiting_bytes = 0

    @property
    def capacity(self) -> Capacity | None:
        """The newest estimate, at most the limit; None until the link has delivered something."""
        estimate, limit = self._estimator.capacity, self.limit_bytes_s
        if estimate is None or limit is None or estimate.bytes_s < limit:
            return estimate
        return Capacity(limit, min(limit, estimate.safe_bytes_s))

    def controller(
        self, flow: str, modes: Sequence[Mode], threshold: float = THRESHOLD
    ) -> EncodingController:
        """Return a flow's controller: that of the last session, if it had the same modes."""
        if flow not in self.flows or self.flows[flow].modes != tuple(modes):
            self.flows[flow] = EncodingController(modes, threshold)
        return self.flows[flow]

    def observe(self, sample: LinkSample, forecast: Capacity | None = None) -> None:
        """Take a sample, and let each flow choose its mode for what the others leave."""
        self._estimator.observe(sample, forecast)
        self._goodput_bytes_s = sample.goodput_bytes_per_s
        self._waiting_bytes = sample.queue_bytes + sample.unsent_bytes
        limit = _known_limit(self.capacity)
        for controller in self.flows.values():
            controller.known_bytes_s = self.capacity.safe_bytes_s if self.capacity else 0.0
            others = max(0.0, self._estimator.rate_bytes_s - controller.output_bytes_s)
            room = None if limit is None else max(limit - others, _SHARE_MIN * limit)
            elapsed_s = sample.duration_ns / SAMPLE_NS
            controller.decide(elapsed_s, room, is_behind=self._estimator.is_saturated)

    def window_bytes(self) -> int:
        """Return how many uncommitted bytes of mirrored topics keep the link full."""
        path_bytes = self._goodput_bytes_s * self.least_rtt_ms / 1_000
        return min(int(_WINDOW_ROUND_TRIPS * path_bytes), MIRROR_WINDOW_BYTES_MAX)

    def forget_limit(self) -> None:
        """Measure anew, because an operator has changed the link's rate limit."""
        self._estimator.forget_limit()

    def has_room(self, size_bytes: int) -> bool:
        """Tell whether an optional transfer, such as a baseline, fits beside the traffic."""
        if self._estimator.is_saturated:
            return False
        # As measured: by a configured limit alone, an idle link would never get a large baseline.
        limit = _known_limit(self._estimator.capacity)
        return limit is None or size_bytes <= _SPARE_S * (limit - self._estimator.rate_bytes_s)

    def transfer_s(self, size_bytes: float) -> float | None:
        """Return how long the queue and so many more bytes take; None if the link is no limit."""
        if self.capacity is None or not self._estimator.is_saturated:
            return None
        return (self._waiting_bytes + size_bytes) / self.capacity.bytes_s

    def to_json(self, *, is_up: bool = True) -> dict[str, Any]:
        """Return capacity, utilisation and each flow's mode; None stands for unknown."""
        capacity, rate = self.capacity if is_up else None, self._estimator.rate_bytes_s
        return {
            "capacity_bytes_s": capacity and round(capacity.bytes_s),
            "capacity_is_lower_bound": capacity and capacity.is_lower_bound,
            "utilisation": capacity and round(min(1.0, rate / capacity.bytes_s), 4),
            "control": {flow: controller.to_json() for flow, controller in self.flows.items()},
        }


def _known_limit(capacity: Capacity | None) -> float | None:
    return None if capacity is None or capacity.is_lower_bound else capacity.safe_bytes_s
