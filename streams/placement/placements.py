"""The task graphs of a region, which are due for a look, and their last placements. Pure."""

from collections.abc import Iterable
from typing import Final

from schemas.errors import PlannerError, TaskGraphError
from schemas.registry import Record

GRAPHS_MAX: Final = 1_000
DOWN_AFTER_S: Final = 10.0  # links also end for a moment whenever partitions move
_UNCLAIMED_MAX: Final = 16


class Placements:
    """What a node knows.

    Args:
        interval_s: Time between looks at a graph that does not change.

    Attributes:
        graphs: The newest `TaskGraph` of each name.
        newest: The last `Placement` of each that this node knows of, for whoever shows it.
        troubles: Why a graph could not be placed, by name.
        down: Regions that have been unreachable for a while.
        next_offset: Of the first record in `dwcp.tasks` that was not taken yet.
        is_caught_up: False while newer records of that topic wait.
    """

    def __init__(self, interval_s: float = 600.0) -> None:
        self._interval_s = interval_s
        self.graphs: dict[str, Record] = {}
        self.newest: dict[str, Record] = {}
        self.troubles: dict[str, PlannerError] = {}
        self.down: set[str] = set()
        self.next_offset = 0
        self.is_caught_up = True
        self._unreachable_since_s: dict[str, float] = {}
        self._unclaimed: dict[str, Record] = {}
        self._due_s: dict[str, float] = {}
        self._moving: set[str] = set()

    def learn(self, name: str, graph: Record | None) -> None:
        """Take a graph, to be looked at as soon as may be; None: it is deleted.

        Raises:
            TaskGraphError: There are too many.
        """
        if graph is None:
            for known in (self.graphs, self._due_s, self.troubles):
                known.pop(name, None)
            self.learn_placement(name, self.newest.get(name))
            self._moving.discard(name)
            return
        self.check_room(name)
        self.graphs[name] = graph
        self._due_s[name] = 0.0
        if name in self._unclaimed:
            self.newest[name] = self._unclaimed.pop(name)

    def learn_placement(self, name: str, placement: Record | None) -> None:
        """Take a placement, which may be read before its graph; None: it is deleted."""
        self.newest.pop(name, None)
        self._unclaimed.pop(name, None)
        if placement is not None:
            (self.newest if name in self.graphs else self._unclaimed)[name] = placement
        if len(self._unclaimed) > _UNCLAIMED_MAX:
            del self._unclaimed[next(iter(self._unclaimed))]

    def learn_unreachable(self, regions: Iterable[str], now_s: float) -> None:
        """Take the regions that cannot be reached now. When one is back, failed graphs are due."""
        since_s = {region: self._unreachable_since_s.get(region, now_s) for region in regions}
        down = {region for region, at_s in since_s.items() if now_s - at_s >= DOWN_AFTER_S}
        if self.down - down:
            self._due_s |= dict.fromkeys(self.troubles, 0.0)
        self._unreachable_since_s = since_s
        self.down = down

    def check_room(self, name: str) -> None:
        """Raise `TaskGraphError` if this graph would be one too many."""
        if name not in self.graphs and len(self.graphs) >= GRAPHS_MAX:
            remedy = f"a region keeps at most {GRAPHS_MAX:,} graphs: delete one"
            raise TaskGraphError("graph", name, remedy)

    def due(self, now_s: float) -> list[str]:
        """Return the graphs to look at: those that changed, and each after the interval."""
        if not self.is_caught_up:  # an old version of a graph would move its tasks back
            return []
        return [name for name, due_s in self._due_s.items() if due_s <= now_s]

    def is_submitted(self, name: str) -> bool:
        """Tell whether a graph is due for another reason than the interval."""
        return not self._due_s.get(name)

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
