"""Answers about placed task graphs and moved images."""

from typing import Literal, NotRequired

from typing_extensions import TypedDict

from streams.web.answers.common import MayBeOff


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


class Move(TypedDict):
    """An image or guest on its way to another region; `reason` says why it waits or has failed."""

    id: str
    path: str
    to: str
    node: str
    target_path: str
    state: Literal["queued", "waiting", "moving", "checking", "done", "failed", "cancelled"]
    reason: str
    size_bytes: int
    done_bytes: int
    sent_bytes: int
    breaks: int
    is_given: bool
    sha256: str
    duration_s: float
    remaining_s: float | None
    warnings: NotRequired[list[str]]
    dry_run: NotRequired[bool]
    slow_down: NotRequired[bool]
    phase: NotRequired[str | None]
    """Of a guest: check, disks, memory, switchover, handover, arrived; or undo, stayed"""
    pause_s: NotRequired[float | None]
    """How long a guest that has arrived ran nowhere; null if not known"""
    transfer_s: NotRequired[float | None]
    """Of a dry run: how long the link needs for `size_bytes`; null if it was not measured"""


class Moves(MayBeOff):
    """The moves that this node began, the oldest first."""

    moves: list[Move]
