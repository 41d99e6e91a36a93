"""The operations that every node has about itself."""

import json
from typing import Annotated, Final, Literal, NotRequired

from pydantic import WithJsonSchema
from typing_extensions import TypedDict

from streams.monitoring.health import ModuleHealth, Verdict
from streams.web.api.common import Error, MayBeOff
from streams.web.api.fields import Body, Flag, Query
from streams.web.api.operation import (
    LINES,
    Answer,
    Operation,
    Permission,
    RawBody,
    Urgency,
    refusal,
)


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


class ReadyQuery(Query):
    """What a probe requires."""

    sources: Flag = False
    """Also require settings that have worked for each source that is read directly"""


class GraphQuery(Query):
    """The format of a graph. Any other than `dot` leaves the choice to the node."""

    format: Annotated[str, WithJsonSchema({"enum": ["dot"]})] = ""


class Login(Body):
    """A token for reading or writing."""

    token: str


STATUS: Final = Operation(
    "GET", "/status", "Health and counters of the node and its links", answers={200: Answer(Status)}
)
READY: Final = Operation(
    "GET",
    "/ready",
    "Whether the node has recovered its first partitions; needs no token",
    query=ReadyQuery,
    answers={200: Answer(Readiness), 503: Answer(Readiness, Error)},
    permission=Permission.ANYBODY,
    urgency=Urgency.URGENT,
)
METRICS: Final = Operation(
    "GET",
    "/metrics",
    "Prometheus metrics",
    answers={200: Answer(text="Metrics", media_type="text/plain")},
    urgency=Urgency.MONITORING,
)
CONFIG: Final = Operation(
    "GET", "/config", "The configuration that the node runs with, without secrets"
)
AUDIT: Final = Operation(
    "GET",
    "/audit",
    "The audit log, one JSON object per line",
    answers={200: Answer(text="Lines", media_type=LINES)},
)
LOG_IN: Final = Operation(
    "POST",
    "/login",
    "Exchange a token for browser cookies",
    body=RawBody(json.loads, Login),  # an error about a field would quote the token
    answers={403: refusal()},
    permission=Permission.ANYBODY,
    is_audited=False,
)
ASSIGNMENT: Final = Operation("GET", "/assignment/", "The partitions of this node's Faust consumer")
GRAPH: Final = Operation(
    "GET",
    "/graph/",
    "Faust's graph of running services",
    query=GraphQuery,
    answers={200: Answer(text="PNG where Graphviz is installed, else DOT text", media_type=None)},
)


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
