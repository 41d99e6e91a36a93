"""Which of a node's partitions, and which of a peer's nodes, no session reaches. Pure."""

import enum
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

from transport.session.nodes import NamedNode


class Direction(enum.StrEnum):
    """Whether this node would send or receive."""

    OUT = "out"
    IN = "in"


class Gap(enum.StrEnum):
    """Why something has no session."""

    NO_SESSION = "no_session"  # with any node of the peer
    NODE_UNREACHED = "node_unreached"  # the peer names it, but no address leads to it
    NODE_AWAITED = "node_awaited"  # the same, of a peer that dials in
    NODE_UNANNOUNCED = "node_unannounced"  # it has no link port, or its release is outdated
    NOT_OFFERED = "not_offered"  # the peer's nodes that have a session do not hold them


@dataclass(frozen=True, slots=True)
class Unreached:
    """What has no direct link at this moment; another region may still forward it.

    Attributes:
        partitions: State partitions of this node. A node that shares none may have mirror work.
        node: The peer's, if it is known.
        error: What dialling it led to.
    """

    peer: str
    direction: Direction
    partitions: tuple[int, ...]
    gap: Gap
    node: str = ""
    error: str = ""

    def to_json(self) -> dict[str, Any]:
        """Return all of it, with names as keys."""
        return asdict(self) | {"partitions": list(self.partitions)}


class Reached(NamedTuple):
    """What one session reaches.

    Attributes:
        partitions: Those that both nodes hold.
        has_state: Whether the other node has held any. A region that only mirrors lacks none.
        node_id: Of the other node, if we dialled it.
    """

    partitions: frozenset[int]
    has_state: bool
    node_id: str = ""


def unreached_out(
    peer: str,
    held: frozenset[int],
    sessions: Collection[Reached],
    nodes: Collection[NamedNode],
    errors: Mapping[str, str],
    *,
    dials_in: bool = False,
) -> Iterator[Unreached]:
    """Yield what we cannot send to a peer that named `nodes`; `errors` are by node id."""
    if not nodes or not sessions:
        yield from _by_partition(peer, Direction.OUT, held, sessions, Gap.NOT_OFFERED)
        return
    missing = _missing(held, sessions)
    reached = {session.node_id for session in sessions}
    for node in nodes:
        partitions = tuple(sorted(missing & node.partitions))
        if node.node_id and node.node_id not in reached:
            error = errors.get(node.node_id, "")
            gap = Gap.NODE_AWAITED if dials_in else Gap.NODE_UNREACHED
            yield Unreached(peer, Direction.OUT, partitions, gap, node.name, error)
        elif partitions:
            gap = Gap.NOT_OFFERED if node.node_id else Gap.NODE_UNANNOUNCED
            yield Unreached(peer, Direction.OUT, partitions, gap, node.name)


def unreached_in(
    peer: str, held: frozenset[int], sessions: Collection[Reached]
) -> Iterator[Unreached]:
    """Yield what a peer does not send to us."""
    return _by_partition(peer, Direction.IN, held, sessions, Gap.NOT_OFFERED)


def _by_partition(
    peer: str, direction: Direction, held: frozenset[int], sessions: Collection[Reached], gap: Gap
) -> Iterator[Unreached]:
    partitions = tuple(sorted(_missing(held, sessions)))
    if not sessions:
        yield Unreached(peer, direction, partitions, Gap.NO_SESSION)
    elif partitions and any(session.has_state for session in sessions):
        yield Unreached(peer, direction, partitions, gap)


def _missing(held: frozenset[int], sessions: Collection[Reached]) -> frozenset[int]:
    return held.difference(*(session.partitions for session in sessions))
