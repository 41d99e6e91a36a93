"""Changes a cut one vertex at a time, the cheapest move first.

Mt-KaHyPar knows one kind of weight, may miss its limits, and cannot be told to move only a few
vertices. These moves make up for that.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from streams.placement.partitioner import Hypergraph

# One move seldom changes what a wider edge costs, and following it would take quadratic time.
_FOLLOWED_VERTICES_MAX: Final = 32


class Move(NamedTuple):
    """A vertex goes to the region `target`; `added_bytes` is negative if less crosses then."""

    added_bytes: int
    vertex: int
    target: int


class Budget:
    """One resource, such as work or memory: what each item needs, and what each region has."""

    def __init__(
        self, needs: Sequence[float], limits: Sequence[float], placed: Sequence[int]
    ) -> None:
        self.needs = needs
        self.limits = list(limits)
        self.used = [0.0] * len(limits)
        for need, region in zip(needs, placed, strict=True):
            self.used[region] += need

    def has_room(self, item: int, region: int) -> bool:
        """Tell whether a region can take this item, too."""
        return self.used[region] + self.needs[item] <= self.limits[region]

    def overfull(self) -> list[int]:
        """Return the regions that are above their limits."""
        return [region for region, used in enumerate(self.used) if used > self.limits[region]]


class Layout:
    """Where each item is. Moves keep `placed` and the budgets current."""

    def __init__(self, hypergraph: Hypergraph, placed: Sequence[int], *budgets: Budget) -> None:
        self.placed = list(placed)
        self._hypergraph = hypergraph
        self._budgets = budgets
        self._first_regions = hypergraph.with_stores(placed)
        self._counts: dict[int, Counter[int]] = {}
        self._edges_of: list[list[int]] = [[] for _ in hypergraph.work]
        for edge, vertices in enumerate(hypergraph.edges):
            for vertex in vertices:
                self._edges_of[vertex].append(edge)

    def apply(self, move: Move) -> None:
        """Make a move."""
        source = self.placed[move.vertex]
        for edge in self._edges_of[move.vertex]:
            counts = self._vertices_by_region(edge)
            counts[source] -= 1
            counts[move.target] += 1
        for budget in self._budgets:
            budget.used[source] -= budget.needs[move.vertex]
            budget.used[move.target] += budget.needs[move.vertex]
        self.placed[move.vertex] = move.target

    def relieve(
        self, budget: Budget, may_go: Callable[[int, int], bool] = lambda _item, _region: True
    ) -> None:
        """Move items out of overfull regions, as far as others have room."""

        def targets(item: int) -> list[int]:
            regions = range(len(budget.limits))
            return [at for at in regions if budget.has_room(item, at) and may_go(item, at)]

        for region in budget.overfull():
            residents = [item for item, at in enumerate(self.placed) if at == region]
            users = [item for item in residents if budget.needs[item]]
            for move in self.cheapest_moves(users, targets):
                self.apply(move)
                if budget.used[region] <= budget.limits[region]:
                    break

    def cheapest_moves(
        self, items: Iterable[int], targets: Callable[[int], Sequence[int]]
    ) -> Iterator[Move]:
        """Yield at most one move for each item that is not pinned; the caller applies it."""
        waiting = {item for item in items if self._hypergraph.pins[item] < 0}
        queue: list[Move] = []

        def enqueue(vertices: Iterable[int]) -> None:
            for vertex in waiting.intersection(vertices):
                if move := self._best_move(vertex, targets(vertex)):
                    heapq.heappush(queue, move)

        enqueue(waiting)
        while queue:
            move = heapq.heappop(queue)
            if move.vertex not in waiting:
                continue
            if move != self._best_move(move.vertex, targets(move.vertex)):
                enqueue([move.vertex])
                continue
            waiting.remove(move.vertex)
            yield move
            enqueue(self._neighbours(move.vertex))

    def _neighbours(self, vertex: int) -> Iterator[int]:
        for edge in self._edges_of[vertex]:
            vertices = self._hypergraph.edges[edge]
            if len(vertices) <= _FOLLOWED_VERTICES_MAX:
                # A hub is priced again only when its turn comes.
                yield from (
                    other
                    for other in vertices
                    if len(self._edges_of[other]) <= _FOLLOWED_VERTICES_MAX
                )

    def _best_move(self, vertex: int, targets: Sequence[int]) -> Move | None:
        source = self.placed[vertex]
        added_bytes = dict.fromkeys(targets, 0)
        for edge in self._edges_of[vertex]:
            counts = self._vertices_by_region(edge)
            is_last = counts[source] == 1
            for target in targets:
                is_first = not counts.get(target)
                added_bytes[target] += self._hypergraph.sizes[edge] * (is_first - is_last)
        return min((Move(size, vertex, at) for at, size in added_bytes.items()), default=None)

    def _vertices_by_region(self, edge: int) -> Counter[int]:
        if edge not in self._counts:  # so none of its vertices has moved yet
            vertices = self._hypergraph.edges[edge]
            self._counts[edge] = Counter(self._first_regions[vertex] for vertex in vertices)
        return self._counts[edge]
