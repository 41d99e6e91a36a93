"""The task graphs of a region, which are due for a look, and their last placements. Pure."""

from typing import Final

from schemas.errors import TaskGraphError
from schemas.registry import Record

GRAPHS_MAX: Final = 1_000


class Placements:
    """What a node knows.

    Args:
        interval_s: Time between looks at a graph that does not change.

    Attributes:
        graphs: The newest `TaskGraph` of each name.
        newest: The last `Placement` of each that this node knows of, for whoever shows it.
        troubles: Why a graph could not be placed, by name.
    """

    def __init__(self, interval_s: float = 600.0) -> None:
        self._interval_s = interval_s
        self.graphs: dict[str, Record] = {}
        self.newest: dict[str, Record] = {}
        self.troubles: dict[str, str] = {}
        self._due_s: dict[str, float] = {}
        self._moving: set[str] = set()

    def learn(self, name: str, graph: Record | None) -> None:
        """Take a graph, to be looked at as soon as may be; None: it is deleted.

        Raises:
            TaskGraphError: There are too many.
        """
        if graph is None:
            for known in (self.graphs, self.newest, self._due_s, self.troubles):
                known.pop(name, None)
            self._moving.discard(name)
            return
        self.check_room(name)
        self.graphs[name] = graph
        self._due_s[name] = 0.0

    def check_room(self, name: str) -> None:
        """Raise `TaskGraphError` if this graph would be one too many."""
        if name not in self.graphs and len(self.graphs) >= GRAPHS_MAX:
            remedy = f"a region keeps at most {GRAPHS_MAX:,} graphs: delete one with a tombstone"
            raise TaskGraphError("graph", name, remedy)

    def due(self, now_s: float) -> list[str]:
        """Return the graphs to look at: those that changed, and each after the interval."""
        return [name for name, due_s in self._due_s.items() if due_s <= now_s]

    def is_moving(self, name: str) -> bool:
        """Tell whether the last look moved tasks; then the next moves need less overhead."""
        return name in self._moving

    def looked(self, name: str, now_s: float, placement: Record | None) -> None:
        """Keep what a look decided; None: everything stays."""
        if name in self.graphs:
            self._due_s[name] = now_s + self._interval_s
        self._moving.discard(name)
        if placement is not None:
            self.newest[name] = placement
            if placement["moves"]:
                self._moving.add(name)
