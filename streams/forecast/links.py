"""The forecasts of one node's links: samples in, events out."""

import math
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

import structlog

from schemas.registry import Record
from streams.forecast.features import Observation
from streams.forecast.forecaster import HORIZONS_S, Forecast, LinkForecaster
from streams.forecast.models import ExpertFactory
from transport.amst.capacity import Capacity

log = structlog.get_logger(__name__)

HISTORY_MAX: Final = 900  # as many as `/links` has samples
HISTORY_HORIZON_S: Final = 30
_MBIT_PER_BYTE: Final = 8e-6
_SEGMENT_BYTES: Final = 1_448


def observation_of(sample: Record) -> Observation | None:
    """Return what a `LinkSample` says about capacity; None if the link was idle or cut."""
    goodput = sample["goodput_bytes_per_s"]
    was_full = not sample["is_app_limited"] and sample["queue_bytes"] + sample["unsent_bytes"]
    if not was_full or not 0 < goodput < math.inf:
        return None
    return Observation(
        at_s=sample["at_ms"] / 1_000,
        rate_mbit_s=goodput * _MBIT_PER_BYTE,
        rtt_ms=sample["rtt_us"] / 1_000,
        retransmits=sample["repeated_share"] * goodput / _SEGMENT_BYTES,
        window_bytes=sample["congestion_window_bytes"],
        bulk_share=sample["class_bytes"].get("bulk", 0)
        / max(1, sum(sample["class_bytes"].values())),
    )


@dataclass(slots=True)
class _Link:
    forecaster: LinkForecaster = field(default_factory=LinkForecaster)
    newest: Record | None = None
    history: deque[tuple[int, Forecast]] = field(default_factory=lambda: deque(maxlen=HISTORY_MAX))


class LinkForecasts:
    """Learns each link that this node sends on.

    Args:
        region: Ours.
        node: Our name.
        peers: Regions that we send to; they may come and go.
        model: The configured `forecast.model`.

    Attributes:
        make_expert: Set once the model is loaded; each link adds it with its next sample.
    """

    def __init__(self, region: str, node: str, peers: Collection[str], model: str = "pool") -> None:
        self.model = model
        self.make_expert: ExpertFactory | None = None
        self._region = region
        self.node = node
        self._peers = peers
        self._links: dict[str, _Link] = defaultdict(_Link)

    def restore(self, records: Iterable[Record]) -> list[str]:
        """Go on from the newest `Forecast` of each node of our region; our own counts most.

        Returns:
            Why a record was passed over: another version wrote it, and the link is learnt anew.
        """
        refused = []
        for record in sorted(records, key=lambda one: (one["node"] == self.node, one["at_ms"])):
            if record["region"] != self._region:
                continue
            link = self._links[record["peer"]]
            try:
                link.forecaster.load(record["state"])
            except ValueError as error:
                refused.append(f"{record['node']} to {record['peer']}: {error}")
            else:
                link.newest = self._record(record["peer"], record["at_ms"], link.forecaster)
        return refused

    def learn(self, sample: Record) -> Record | None:
        """Learn from a `LinkSample`.

        Returns:
            A `Forecast`, or None when the sample is another node's or says nothing of what the link
            can carry: it waited for work, or nothing arrived because it was cut.
        """
        is_ours = (sample["region"], sample["node"]) == (self._region, self.node)
        is_ours = is_ours and sample["peer"] in self._peers
        observation = observation_of(sample)
        if not is_ours or observation is None:
            return None
        link, at_ms = self._links[sample["peer"]], sample["at_ms"]
        if self.make_expert and link.forecaster.expert_weight(HISTORY_HORIZON_S) is None:
            try:
                link.forecaster.add_expert(self.make_expert())
            except ValueError as error:
                log.warning("forecast.not_restored", peer=sample["peer"], reason=str(error))
        link.forecaster.learn(observation)
        link.newest = self._record(sample["peer"], at_ms, link.forecaster)
        link.history.append((at_ms, link.forecaster.predict(HISTORY_HORIZON_S)))
        return link.newest

    def capacity(self, peer: str) -> Capacity | None:
        """Return the forecast for the next 30 s; None if the link was never saturated."""
        link = self._links.get(peer)
        if link is None or link.newest is None:
            return None
        forecast = link.forecaster.predict(HISTORY_HORIZON_S)
        return Capacity(
            forecast.predicted_mbit_s / _MBIT_PER_BYTE, forecast.lower_mbit_s / _MBIT_PER_BYTE
        )

    def to_json(
        self, estimates: Mapping[str, Capacity] | None = None, now_ms: int = 0
    ) -> dict[str, Any]:
        """Return each link's newest forecast, and what was forecast in the last minutes.

        Args:
            estimates: By peer, from TCP's delivery rate; shown for links without a forecast.
            now_ms: The time of these estimates.
        """
        found = []
        for peer in sorted(self._peers):
            link = self._links[peer]
            known = link.newest or {"at_ms": None, "sample_count": 0, "horizons": []}
            shown: dict[str, Any] = {
                "region": self._region,
                "node": self.node,
                "peer": peer,
            } | known
            shown.pop("state", None)
            shown |= {
                "model": self.model,
                "model_weight": link.forecaster.expert_weight(HISTORY_HORIZON_S),
                "is_lower_bound": False,
            }
            if link.newest is None and estimates and peer in estimates:
                shown |= _estimate_json(estimates[peer], now_ms)
            history = [{"at_ms": at_ms} | forecast._asdict() for at_ms, forecast in link.history]
            found.append(shown | {"history": history})
        return {"forecasts": found}

    def _record(self, peer: str, at_ms: int, forecaster: LinkForecaster) -> Record:
        horizons = []
        for horizon_s in HORIZONS_S:
            quality = forecaster.quality(horizon_s)
            scores = {"scored_count": 0} if quality is None else asdict(quality)
            horizons.append(forecaster.predict(horizon_s)._asdict() | scores)
        return {
            "region": self._region,
            "node": self.node,
            "peer": peer,
            "at_ms": at_ms,
            "sample_count": forecaster.sample_count,
            "horizons": horizons,
            "state": forecaster.dump(),
        }


def _estimate_json(estimate: Capacity, now_ms: int) -> dict[str, Any]:
    rate = estimate.bytes_s * _MBIT_PER_BYTE
    horizons = [
        Forecast(horizon_s, rate, rate, rate)._asdict() | {"scored_count": 0}
        for horizon_s in HORIZONS_S
    ]
    return {"at_ms": now_ms, "is_lower_bound": estimate.is_lower_bound, "horizons": horizons}
