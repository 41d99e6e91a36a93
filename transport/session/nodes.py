"""The nodes of a region, as a listener names them to its peers."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from schemas.registry import Record

NODES_MAX: Final = 128
_TEXT_CHARS_MAX: Final = 300  # a DNS name and its port fit


class NamedNode(NamedTuple):
    """A member of a region's consumer group.

    Attributes:
        node_id: Tells it from all others, even of its name. Empty if it announced no link port.
        address: Of its link port inside its region. Elsewhere it may lead to anything.
        partitions: The state partitions that the group gave it.
    """

    node_id: str
    name: str
    address: str
    partitions: frozenset[int] = frozenset()


def node_records(nodes: Iterable[NamedNode]) -> list[Record]:
    """Write nodes as Avro `NamedNode` records."""
    return [node._asdict() | {"partitions": sorted(node.partitions)} for node in nodes]


def read_nodes(records: Sequence[Record]) -> tuple[NamedNode, ...]:
    """Read Avro `NamedNode` records, and drop what exceeds the limits."""
    return tuple(
        NamedNode(
            record["node_id"][:_TEXT_CHARS_MAX],
            record["name"][:_TEXT_CHARS_MAX],
            record["address"][:_TEXT_CHARS_MAX],
            frozenset(record["partitions"]),
        )
        for record in records[:NODES_MAX]
    )
