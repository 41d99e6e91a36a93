"""What a node's status says about its moves. Dry runs are left out."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Final

from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from streams.move.status import ENDED, FAILED, Move, MoveStatus, NodeMoves

RECENT_MAX: Final = 20


class MoveTally:
    """Counts a node's moves. No count ever falls, also when a move is forgotten."""

    def __init__(self) -> None:
        self._recent: deque[Move] = deque(maxlen=RECENT_MAX)
        self._ended = dict.fromkeys(sorted(ENDED), 0)
        self._ended_bytes = Counter[str]()
        self._reported_bytes = Counter[str]()

    def note_end(self, move: MoveStatus) -> None:
        """Count a move that has just ended."""
        if not move.options.dry_run:
            self._recent.append(move.to_json())
            self._ended[move.state] += 1
            self._ended_bytes[move.order.to] += move.sent_bytes

    def summary(self, moves: Iterable[MoveStatus]) -> NodeMoves:
        """Return the counts, with those of the moves that are under way."""
        active = [move for move in moves if move.state not in ENDED and not move.options.dry_run]
        sent_bytes = self._ended_bytes.copy()
        for move in active:
            sent_bytes[move.order.to] += move.sent_bytes
        self._reported_bytes |= sent_bytes  # a move takes back what was queued when its link broke
        return NodeMoves(
            active=[move.to_json() for move in active],
            recent=list(self._recent),
            ended=dict(self._ended),
            sent_bytes=dict(self._reported_bytes),
        )


def move_problems(moves: Iterable[MoveStatus]) -> Iterator[Problem]:
    """Name the guests that may run nowhere."""
    for move in moves:
        if not move.is_in_doubt:
            continue
        order = move.order
        cause = f"the guest {order.path} is paused, and its handover to {order.to} is unfinished"
        if move.reason:
            cause += f" ({move.reason})"
        step = "restart this node" if move.state == FAILED else "restore the link and both nodes"
        remedy = (
            f"{step}; the guest may run in {order.to}, so resume it by hand only if that "
            "machine is lost for good"
        )
        yield Problem(NODE, ProblemKind.MOVE_IN_DOUBT, Severity.UNKNOWN, cause, remedy)
