"""A few moves towards a better placement, which leave the regions balanced.

Between full regions no task can move alone. So the fullest region gives one away, then the one
that is fullest after that, and so on; the step ends at a point where all are within their limits.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from streams.placement.layout import Budget, Layout, Move
from streams.placement.limits import Items
from streams.placement.partitioner import Hypergraph

ITEMS_ALWAYS_ALLOWED: Final = 4  # a share of a small graph is too little for a swap


def step_towards(
    hypergraph: Hypergraph,
    items: Items,
    placed: Sequence[int],
    goal: Sequence[int],
    tasks_max: float,
) -> list[int]:
    """Return the items' regions after the step; as they are, if no step is balanced."""
    work = Budget(items.work_s, items.limits_s, placed)
    work.limits = list(map(max, work.limits, work.used))
    task_counts = Counter(items.of_task)
    moves: list[Move] = []
    added_bytes_by_length: dict[int, int] = {}
    task_count = added_bytes = 0
    for move in _moves(Layout(hypergraph, placed, work), work, items, goal):
        moves.append(move)
        task_count += task_counts[move.vertex]
        if task_count > tasks_max and len(moves) > ITEMS_ALWAYS_ALLOWED:
            break
        added_bytes += move.added_bytes
        if not work.overfull():
            added_bytes_by_length[len(moves)] = added_bytes
    harmless = [length for length, size in added_bytes_by_length.items() if size <= 0]
    stepped = list(placed)
    for move in moves[: max(harmless or added_bytes_by_length, default=0)]:
        stepped[move.vertex] = move.target
    return stepped


def _moves(layout: Layout, work: Budget, items: Items, goal: Sequence[int]) -> Iterator[Move]:
    """Make and yield every move that the goal needs."""
    leaving: dict[int, list[int]] = {}
    for item, region in enumerate(layout.placed):
        if region != goal[item]:
            leaving.setdefault(region, []).append(item)
    queues = {
        region: layout.cheapest_moves(leavers, lambda item: [goal[item]])
        for region, leavers in leaving.items()
    }
    while queues:
        fullest = max(queues, key=lambda region: work.used[region] - items.limits_s[region])
        if move := next(queues[fullest], None):
            layout.apply(move)
            yield move
        else:
            del queues[fullest]
