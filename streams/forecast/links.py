"""The forecasts of one node's links: samples in, events out."""

import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

import structlog

from schemas.registry import Record
from streams.forecast.features import Observation
from streams.forecast.forecaster import HORIZONS_S, Forecast, LinkForecaster
from streams.forecast.models import ExpertFactory
from transport.amst.capacity import LIMIT_MAX_AGE_S, Capacity, Evidence, knowledge_of

log = structlog.get_logger(__name__)

HISTORY_MAX: Final = 900  # as many as `/links` has samples
HISTORY_HORIZON_S: Final = 30
_MBIT_PER_BYTE: Final = 8e-6
_PAUSE_S: Final = 15.0  # after it, the averages of saturated seconds may be of another link rate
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

    def age_s(self, now_ms: int) -> float:
        return max(0.0, (now_ms - self.newest["at_ms"]) / 1_000) if self.newest else math.inf

    def measure(self, rate_mbit_s: float, at_ms: int) -> None:
        self.forecaster.measure(rate_mbit_s, is_only_evidence=self.age_s(at_ms) > LIMIT_MAX_AGE_S)


class LinkForecasts:
    """Learns each link that this node sends on.

    Args:
        region: Ours.
        node: Our name.
        peers: Regions that we send to; they may come and go.
        model: The configured `forecast.model`.
        clock_ms: Returns the Unix time.

    Attributes:
        make_expert: Set once the model is loaded; each link adds it with its next sample.
        unwritten: By peer, the `Forecast` that a burst or a probe has led to.
    """

    def __init__(
        self,
        region: str,
        node: str,
        peers: Collection[str],
        model: str = "pool",
        clock_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        self.unwritten: dict[str, Record] = {}
        self._clock_ms = clock_ms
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
        if link.newest is not None and link.age_s(at_ms) > _PAUSE_S:
            link.measure(observation.rate_mbit_s, at_ms)
        else:
            link.forecaster.learn(observation)
        return self._renew(sample["peer"], at_ms)

    def measure(self, peer: str, bytes_s: float) -> Capacity | None:
        """Learn from a burst or a probe, and return the new `capacity`."""
        at_ms = self._clock_ms()
        self._links[peer].measure(bytes_s * _MBIT_PER_BYTE, at_ms)
        self.unwritten[peer] = self._renew(peer, at_ms)
        return self.capacity(peer)

    def forget(self, peer: str) -> None:
        """Learn a link anew."""
        self._links.pop(peer, None)

    def capacity(self, peer: str) -> Capacity | None:
        """Return the forecast for the next 30 s; None if the link was never measured."""
        link = self._links.get(peer)
        if link is None or link.newest is None:
            return None
        age_s = link.age_s(self._clock_ms())
        forecast = link.forecaster.predict(HISTORY_HORIZON_S).aged(age_s)
        bytes_s = forecast.predicted_mbit_s / _MBIT_PER_BYTE
        return Capacity(bytes_s, forecast.lower_mbit_s / _MBIT_PER_BYTE, age_s=age_s)

    def to_json(self, capacities: Mapping[str, Capacity] | None = None) -> dict[str, Any]:
        """Return each link's forecast, and what was forecast in the last minutes.

        Args:
            capacities: What the links steer by, where it is known. The forecasts agree with it.
        """
        rows = [self._row(peer, (capacities or {}).get(peer)) for peer in sorted(self._peers)]
        return {"forecasts": rows}

    def _row(self, peer: str, capacity: Capacity | None) -> dict[str, Any]:
        link = self._links[peer]
        now_ms = self._clock_ms()
        at_ms = link.newest["at_ms"] if link.newest else None
        if capacity is not None:
            at_ms = now_ms - round(1_000 * capacity.age_s)
        shown = _current(link, capacity) if capacity else _last_learnt(link, now_ms)
        horizons = [_scored(link.forecaster, forecast) for forecast in shown]
        return {
            "region": self._region,
            "node": self.node,
            "peer": peer,
            "at_ms": at_ms,
            "knowledge": knowledge_of(capacity),
            "evidence": capacity and capacity.evidence,
            "age_s": at_ms and round(max(0, now_ms - at_ms) / 1_000, 1),
            "is_lower_bound": capacity is not None and capacity.is_lower_bound,
            "sample_count": link.forecaster.sample_count,
            "horizons": horizons,
            "model": self.model,
            "model_weight": link.forecaster.expert_weight(HISTORY_HORIZON_S),
            "history": [{"at_ms": made_ms} | made._asdict() for made_ms, made in link.history],
        }

    def _renew(self, peer: str, at_ms: int) -> Record:
        link = self._links[peer]
        link.newest = self._record(peer, at_ms, link.forecaster)
        link.history.append((at_ms, link.forecaster.predict(HISTORY_HORIZON_S)))
        self.unwritten.pop(peer, None)
        return link.newest

    def _record(self, peer: str, at_ms: int, forecaster: LinkForecaster) -> Record:
        horizons = [_scored(forecaster, forecaster.predict(horizon_s)) for horizon_s in HORIZONS_S]
        return {
            "region": self._region,
            "node": self.node,
            "peer": peer,
            "at_ms": at_ms,
            "sample_count": forecaster.sample_count,
            "horizons": horizons,
            "state": forecaster.dump(),
        }


def _current(link: _Link, capacity: Capacity) -> list[Forecast]:
    rate = capacity.bytes_s * _MBIT_PER_BYTE
    if capacity.is_lower_bound or capacity.evidence is Evidence.LIMIT or link.newest is None:
        return [Forecast(horizon_s, rate, rate, rate) for horizon_s in HORIZONS_S]
    predict = link.forecaster.predict
    factor = rate / predict(HISTORY_HORIZON_S).predicted_mbit_s
    return [predict(horizon_s).scaled(factor).aged(capacity.age_s) for horizon_s in HORIZONS_S]


def _last_learnt(link: _Link, now_ms: int) -> list[Forecast]:
    """Return what was learnt last, of which nothing can be counted on."""
    if link.newest is None:
        return []
    learnt = map(link.forecaster.predict, HORIZONS_S)
    return [forecast.aged(link.age_s(now_ms))._replace(lower_mbit_s=0.0) for forecast in learnt]


def _scored(forecaster: LinkForecaster, forecast: Forecast) -> Record:
    quality = forecaster.quality(forecast.horizon_s)
    return forecast._asdict() | ({"scored_count": 0} if quality is None else asdict(quality))
