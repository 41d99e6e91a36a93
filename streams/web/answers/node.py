"""Answers about one node and its links."""

from typing import Literal, NotRequired

from typing_extensions import TypedDict

from streams.monitoring.health import ModuleHealth, Verdict
from streams.web.answers.common import MayBeOff


class Readiness(TypedDict):
    """Whether the node holds its partitions."""

    is_ready: bool


class Status(Readiness, Verdict):
    """The node's health. Its modules add further keys for operators."""

    region: str
    node: str
    version: str
    uptime_s: float
    modules: dict[str, ModuleHealth]
    entities: int
    staleness_s: dict[str, float]
    """By region; one whose staleness is unknown is left out"""


class LinkShape(TypedDict):
    """How much this node may send to a peer; a pacing of 0 is no limit."""

    peer: str
    pacing_mbit_s: float
    shares: dict[str, int]


class LinkShapes(MayBeOff):
    """The shapes that are, or would be, in force."""

    shapes: list[LinkShape]
    is_dry_run: NotRequired[bool]


class HeldBaseline(TypedDict):
    """A baseline; `id` is null for a trained one."""

    name: str
    region: str
    node: str
    id: str | None
    created_ms: int
    bytes: int
    hits: int


class Baselines(MayBeOff):
    """The baselines that this node holds, and how many it has made."""

    made: int
    held: list[HeldBaseline]


class NewBaseline(MayBeOff):
    """The newest baseline's name; null if there was too little to train on."""

    baseline: str | None
    id: NotRequired[str]
    bytes: NotRequired[int]


class _LinkKnowledge(TypedDict):
    peer: str
    knowledge: Literal["measured", "lower_bound", "unknown"]
    evidence: str | None
    """saturation, burst, probe, stored, traffic or limit"""
    age_s: float | None
    """Of the evidence"""


class LinkCapacity(_LinkKnowledge):
    """What the link to a peer can carry over the next 30 s."""

    mbit_s: float | None


class LinkProbe(LinkCapacity):
    """A link's capacity after a probe. A saturated link needs none."""

    obstacle: str
    """Why the link could not be measured now; empty if it was"""
    probe_bytes: int
    probe_s: float
    probe_mbit_s: float | None
    """What this probe found; `mbit_s` also weighs earlier measurements"""
    budget_left_bytes: int | None
    """What this region's probes may still send to the peer today (UTC)"""


class _Prediction(TypedDict):
    horizon_s: int
    predicted_mbit_s: float
    lower_mbit_s: float
    upper_mbit_s: float


class Horizon(_Prediction):
    """The mean throughput up to a horizon, and how good such forecasts were."""

    scored_count: int
    accuracy: NotRequired[float | None]
    last_value_accuracy: NotRequired[float | None]
    coverage: NotRequired[float | None]


class PastForecast(_Prediction):
    """A forecast of the last minutes."""

    at_ms: int


class LinkForecast(_LinkKnowledge):
    """What the link to a peer can carry."""

    region: str
    node: str
    at_ms: int | None
    sample_count: int
    horizons: list[Horizon]
    model: str
    model_weight: float | None
    is_lower_bound: bool
    history: list[PastForecast]


class Forecasts(TypedDict):
    """A forecast for each of this node's peers."""

    forecasts: list[LinkForecast]
