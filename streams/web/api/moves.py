"""The operations that begin, list and cancel the moves of images and guests."""

from typing import Final, Literal, NotRequired

from typing_extensions import TypedDict

from schemas.errors import MoveError
from streams.move.status import Move
from streams.web.api.common import MayBeOff
from streams.web.api.fields import Body, Query
from streams.web.api.operation import Answer, Answerer, DryRun, Operation, refusal


class UnheardNode(TypedDict):
    """A node whose moves are unknown."""

    node: str
    reason: str


class Moves(MayBeOff):
    """The moves that this node began, the oldest first."""

    moves: list[Move]
    nodes: NotRequired[list[str]]
    """With `scope=region`: the nodes whose moves are listed"""
    silent: NotRequired[list[UnheardNode]]


class MovesQuery(Query):
    """Whose moves to list."""

    scope: str = "node"
    """With `region`, those of all nodes"""


class MoveRequest(Body, extra="forbid"):
    """A path below this node's `move.folder`, and the region that it goes to."""

    path: str
    to: str
    node: str = ""
    """The target node, if that region has several"""
    target_path: str = ""
    dry_run: bool = False
    slow_down: bool = False
    skip_holes: bool = False
    """Do not hash the zeros of a sparse image's holes; `sha256` then stays empty"""


class MoveCancellation(Body, extra="forbid"):
    """A move of this node, or with the scope `region` of any."""

    id: str
    scope: Literal["node", "region"] = "node"


MOVES: Final = Operation(
    "GET",
    "/moves",
    "Images and guests that this node moves to other regions, the oldest first",
    query=MovesQuery,
    answerer=Answerer.ALL_NODES,
    answers={200: Answer(Moves)},
)
START_MOVE: Final = Operation(
    "POST",
    "/moves",
    "Move an image or a guest, with `dry_run`, `slow_down` or `skip_holes` in the body if wanted; "
    "repeating the request returns the running move",
    body=MoveRequest,
    example={"path": "vm/web.img", "to": "us-east"},
    dry_run=DryRun.IN_BODY,
    answers={200: Answer(Move)},
)
CANCEL_MOVE: Final = Operation(
    "POST",
    "/moves/cancel",
    "Cancel a move; partial data is kept for a retry",
    body=MoveCancellation,
    example={"id": "1f0c5a7e9b21"},
    answerer=Answerer.ALL_NODES,
    answers={
        200: Answer(Move),
        409: refusal("`Move`: the guest was handed over", raised=MoveError),
    },
)
