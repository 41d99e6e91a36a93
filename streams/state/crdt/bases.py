"""What chained patches build on: each producer's last document in each origin's log. Pure.

A put that names its own stamp as `base_version` may be built on; a patch that names it stands for a
whole document. Both ends of the chain stand in one log, written by one producer, so that the bases
follow from that log alone: every region decides alike, whatever else it has applied.

A base keeps a whole document. So an erasure's scrub ends the bases of its region's nodes, which
then send whole documents.
"""

from typing import Final, NamedTuple

BASES_MAX: Final = 4  # of one entity and one origin; the oldest goes, and its producer is asked
NODE_PRODUCER: Final = "/http"  # follows a node's name

BaseKey = tuple[str, str]  # origin, producer


class Base(NamedTuple):
    """One producer's last document of an entity.

    Attributes:
        stamp: Its hybrid timestamp, by which patches name it.
        document: JSON text.
    """

    stamp: int
    document: str


class Bases(dict[BaseKey, Base]):
    """The bases of one entity, those of each origin in the order of its log."""

    def replace(self, key: BaseKey, base: Base | None) -> None:
        """Replace a producer's base; None: there is nothing to build on any more."""
        self.pop(key, None)
        if base is None:
            return
        self[key] = base
        of_origin = [other for other in self if other[0] == key[0]]
        for other in of_origin[:-BASES_MAX]:
            del self[other]

    def of_nodes(self, origin: str) -> dict[BaseKey, Base]:
        """Return those that an origin's erasure ends.

        Only nodes learn of it. Another producer would go on patching, and might lose a write.
        """
        return {
            key: base
            for key, base in self.items()
            if key[0] == origin and key[1].partition("#")[0].endswith(NODE_PRODUCER)
        }
