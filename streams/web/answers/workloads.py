"""Answers about placed task graphs and moved images."""

from typing import NotRequired

from typing_extensions import TypedDict

from streams.move.status import Move
from streams.web.api.common import MayBeOff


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


class Moves(MayBeOff):
    """The moves that this node began, the oldest first."""

    moves: list[Move]
