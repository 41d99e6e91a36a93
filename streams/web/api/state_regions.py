"""The operations that tell who holds the state, and what other regions have of it."""

from typing import Final

from pydantic import Field
from typing_extensions import TypedDict

from streams.web.api.common import MayBeOff
from streams.web.api.fields import Query, Seconds
from streams.web.api.operation import Answer, Answerer, Data, Operation, Shown, Urgency, refusal

SYNC_S_MAX: Final = 50  # clients give up a silent connection after a minute


class Counters(TypedDict):
    """Counts since the node started."""

    total_bytes_sent: int
    total_bytes_received: int
    compression_ratio: float | None
    sync_operations: int
    sync_failures: int
    baseline_refreshes: int
    delta_applications: int
    error_count: int


class PeerFigures(TypedDict):
    """The links to one peer."""

    utilisation: float
    utilisation_is_upper_bound: bool
    saturated_share: float
    compression_ratio: float | None
    sync_success: float
    baselines_per_hour: float
    partition_events: int


class FederationMetrics(MayBeOff):
    """One node's counters, and its figures by peer."""

    region: str
    node: str
    counters: Counters
    clusters: dict[str, PeerFigures]


class SyncQuery(Query):
    """For whom to wait, and for how long."""

    regions: str = ""
    """Comma-separated; none: all"""
    wait_s: Seconds = Field(10, le=SYNC_S_MAX)


class Synced(TypedDict):
    """These regions have the entity's newest write."""

    entity: str
    regions: list[str]


SYNC_ENTITY: Final = Operation(
    "GET",
    r"/federation/sync/{entity:[\s\S]+}",
    "Wait until other regions have the newest write of an entity",
    query=SyncQuery,
    answers={
        200: Answer(Synced),
        404: refusal("`NotFound`"),
        503: refusal("`NotYet` names the regions that lack it"),
    },
    may_be_stale=True,
    answerer=Answerer.OWNER,
    shows=Shown.ENTITIES,
    permission=Data.ENTITY,
)
VERIFY_STATE: Final = Operation(
    "POST",
    "/state/verify",
    "Compare all entities with all peers now, and repair what differs",
    answerer=Answerer.STATE_NODES,
)
FEDERATION_METRICS: Final = Operation(
    "GET",
    "/federation/metrics",
    "The node's counters, and a summary of each region",
    answers={200: Answer(FederationMetrics)},
)
OWNERSHIP: Final = Operation(
    "GET",
    "/ownership",
    "The group's last generation that this node knows, and its owners; nodes ask each other",
)
SETTLE_DETOURS: Final = Operation(
    "GET",
    "/detours",
    "Wait until this node's partitions have rerouted their misplaced changes; nodes ask each other",
    urgency=Urgency.WAITING,  # the writes that ask may hold all places
)
