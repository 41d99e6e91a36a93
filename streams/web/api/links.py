"""The operations on a node's links: their shapes, probes, forecasts and baselines."""

from typing import Annotated, Any, Final, Literal, NotRequired

from pydantic import Field, model_validator
from typing_extensions import TypedDict

from streams.links.shaping import SHARE_MAX
from streams.web.api.common import MayBeOff
from streams.web.api.fields import Base64, Body
from streams.web.api.operation import Answer, DryRun, Operation, Shown

_PACING_MAX: Final = (1 << 64) // 125_000  # the kernel takes bytes a second in 64 bits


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


class ProbeRequest(Body, extra="forbid"):
    """The link to measure."""

    peer: str


class ShapeChange(Body, extra="forbid"):
    """What is not named stays. Without `peer`, it holds for all peers."""

    peer: str | None = None
    pacing_mbit_s: float = Field(default_factory=float, ge=0, le=_PACING_MAX)
    """0 for no limit"""
    shares: dict[str, Annotated[int, Field(ge=1, le=SHARE_MAX)]] = Field(default_factory=dict)
    """The weights of `state`, `catch_up` and `bulk`"""


class PostedBaseline(Body, extra="forbid"):
    """A service's own baseline. Without any field, one is trained."""

    id: str | None = None
    data: Any = None
    """Text, or any other JSON"""
    data_base64: Base64 = Field(default_factory=bytes)  # clients would send a described default

    @model_validator(mode="before")
    @classmethod
    def _null_is_empty(cls, body: object) -> object:
        return body or {}


LINKS: Final = Operation(
    "GET", "/links", "The last minutes of this node's links, and why they have so many data streams"
)
PROBE_LINK: Final = Operation(
    "POST",
    "/links/probe",
    "Measure the link to a peer with a short probe, within the daily budget",
    body=ProbeRequest,
    example={"peer": "us-east"},
    answers={200: Answer(LinkProbe)},
)
LINK_SHAPES: Final = Operation(
    "GET",
    "/links/shape",
    "This node's rate limits and traffic weights, by peer",
    answers={200: Answer(LinkShapes)},
)
SHAPE_LINKS: Final = Operation(
    "POST",
    "/links/shape",
    "Change rate limits and weights until the node restarts; omitted values stay",
    body=ShapeChange,
    example={"peer": "us-east", "pacing_mbit_s": 50},
    dry_run=DryRun.IN_URL,
    answers={200: Answer(LinkShapes)},
)
FORECASTS: Final = Operation(
    "GET",
    "/forecasts",
    "What each link of this node can carry in the next seconds",
    description="A measurement expires after ten minutes, or when the link carries 50 % more. A "
    "link that is down or idle is `unknown`, and keeps its last `horizons` with a lower end of 0.",
    shows=Shown.NOTHING,
    answers={200: Answer(Forecasts)},
)
BASELINES: Final = Operation(
    "GET", "/baselines", "Baselines held here", answers={200: Answer(Baselines)}
)
MAKE_BASELINE: Final = Operation(
    "POST",
    "/baselines",
    "Train a baseline and ship it; with id and data (or data_base64), ship that",
    body=PostedBaseline,
    is_body_optional=True,
    answers={200: Answer(NewBaseline)},
)
