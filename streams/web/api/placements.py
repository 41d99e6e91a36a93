"""The operations on task graphs and their placements."""

from typing import Final, NotRequired

from typing_extensions import TypedDict

from schemas.errors import EventError, TaskGraphError
from streams.web.api.operation import Answer, DryRun, Operation, RawBody, Shown, refusal

_GRAPH: Final = r"/placements/{graph:[\s\S]+}"


class _NamedGraph(TypedDict):
    name: str


class Placement(TypedDict):
    """The newest placement of a graph; `tasks` are counted by region."""

    graph: str
    at_ms: int
    reason: str
    tasks: dict[str, int]
    moved: int
    cross_bytes: int
    transfer_s: float
    lif: float
    """Load imbalance factor; 0 is perfect balance"""
    assumed_links: list[list[str]] | None
    """From and to of links in `transfer_s` whose rate was not measured; null if not recorded"""


class TaskMove(TypedDict):
    """A task that has changed its region since the placement before."""

    task: str
    from_region: str
    to_region: str
    state_bytes: int


class GraphAssignment(Placement):
    """The newest placement of a graph, with the region of each task."""

    assignment: dict[str, str]
    moves: list[TaskMove]
    warnings: NotRequired[list[str]]
    """Why the graph could not be placed again; only the node that places knows"""


class GraphDeleted(TypedDict):
    """The graph and its placement are deleted."""

    graph: str


class Placements(TypedDict):
    """All placed graphs."""

    placements: list[Placement]


class GraphAccepted(TypedDict):
    """The graph is valid and, unless this was a dry run, stored."""

    graph: str
    tasks: int
    is_dry_run: NotRequired[bool]
    warnings: NotRequired[list[str]]


PLACEMENTS: Final = Operation(
    "GET",
    "/placements",
    "Where the tasks of each graph run, and what crosses between regions",
    may_be_stale=True,
    answers={200: Answer(Placements)},
    shows=Shown.PLACEMENTS,
)
SUBMIT_GRAPH: Final = Operation(
    "POST",
    "/placements",
    "Submit a task graph; it replaces the graph of the same name",
    body=RawBody(bytes),
    also_audited=_NamedGraph,
    example={"name": "shop", "tasks": [{"name": "db"}, {"name": "web"}]},
    dry_run=DryRun.IN_URL,
    answers={
        200: Answer(GraphAccepted),
        202: Answer(GraphAccepted),
        400: refusal("The graph is invalid", raised=(EventError, TaskGraphError)),
    },
)
READ_GRAPH: Final = Operation(
    "GET",
    _GRAPH,
    "The region of each task of a graph, and the last moves",
    may_be_stale=True,
    answers={
        200: Answer(GraphAssignment),
        404: refusal("`NotFound`"),
        503: refusal("`NotYet`: the graph is not placed yet"),
    },
    shows=Shown.PLACEMENTS,
)
DELETE_GRAPH: Final = Operation(
    "DELETE",
    _GRAPH,
    "Delete a graph and its placement",
    answers={200: Answer(GraphDeleted), 404: refusal("`NotFound`")},
)
