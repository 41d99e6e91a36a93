"""Which task runs in which region, so that little crosses the WAN.

1. Tasks that wait for each other stay together, where a region can take them.
2. A library cuts the rest, a small graph several times: a file costs its size for each further
   region that needs it.
3. A cut that misses a limit is repaired. Plain blocks and round-robin compete with the cuts.
4. Where links differ, regions swap what they got as long as the transfers get shorter.

Nothing here has dice: the same input gives the same answer.
"""

import itertools
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from streams.placement import partitioner
from streams.placement.graph import Links, Region, TaskGraph, check_regions
from streams.placement.layout import Budget, Layout
from streams.placement.limits import Items, items_of
from streams.placement.measures import Measures, blocks, measure, round_robin

ATTEMPTS_MAX: Final = 4
ATTEMPT_VERTICES: Final = 4_000  # of all attempts


@dataclass(frozen=True)
class Plan:
    """A placement: `assignment` has the region's index for each task."""

    regions: tuple[Region, ...]
    assignment: tuple[int, ...]
    measures: Measures


def plan(
    graph: TaskGraph,
    regions: Sequence[Region],
    links: Links | None = None,
) -> Plan:
    """Place every task.

    Args:
        graph: What exchanges data.
        regions: Where it may run; each gets work by its share of the capacity.
        links: What each link carries; None: all the same.

    Raises:
        TaskGraphError: Regions that cannot be, or a pin to a region that is not there.
    """
    check_regions(graph, regions)
    links = links or Links()
    items = items_of(graph, regions)
    hypergraph = partitioner.hypergraph_of(graph, regions, items)
    candidates = [items.spread]
    if len(regions) > 1 and hypergraph.edges and min(items.pins) < 0:
        plain = [items.placed_like(placer(graph, regions)) for placer in (blocks, round_robin)]
        candidates = [best_cut(hypergraph, items, plain)]
        if links.bytes_per_s:  # fewer bytes can take longer
            costs = links.seconds_per_byte(regions)
            candidates = [match_regions(hypergraph, items, costs, candidates[0])]
            candidates += filter(items.allow, plain)
    plans = [
        Plan(tuple(regions), assignment, measure(graph, regions, links, assignment))
        for assignment in map(items.assignment, candidates)
    ]
    return min(plans, key=lambda candidate: candidate.measures.transfer_s)


def best_cut(
    hypergraph: partitioner.Hypergraph, items: Items, rivals: Sequence[list[int]] = ()
) -> list[int]:
    """Return the items' regions: within the limits, and no worse than a rival within them.

    Small graphs are cut a few times, with the vertices in another order each: they gain much by it
    and cost little. A large one is cut once.
    """
    count = len(items.work_s)
    attempts = max(1, min(ATTEMPTS_MAX, ATTEMPT_VERTICES // len(hypergraph.work)))
    cuts = [
        _repaired(hypergraph, items, partitioner.cut(hypergraph, attempt)[:count])
        for attempt in range(attempts)
    ]
    best = min(
        [*filter(items.allow, [*cuts, *rivals]), items.spread], key=hypergraph.crossing_bytes
    )
    if best in cuts:
        return best
    refined = partitioner.partition(hypergraph, hypergraph.with_stores(best))[:count]
    return min(best, refined, key=hypergraph.crossing_bytes) if items.allow(refined) else best


def _repaired(hypergraph: partitioner.Hypergraph, items: Items, placed: list[int]) -> list[int]:
    work = Budget(items.work_s, items.limits_s, placed)
    if not work.overfull():
        return placed
    layout = Layout(hypergraph, placed, work)
    layout.relieve(work)
    return layout.placed


def match_regions(
    hypergraph: partitioner.Hypergraph,
    items: Items,
    costs: Sequence[Sequence[float]],
    placed: list[int],
) -> list[int]:
    """Let regions swap what is not pinned, as long as that makes the transfers shorter."""
    count = len(costs)
    pins = hypergraph.pins
    # What is pinned and what is not are two parts of a region: only the second can go elsewhere.
    parts = [
        pin + count if pin >= 0 else place
        for pin, place in itertools.zip_longest(pins, placed, fillvalue=-1)
    ]
    sent: dict[tuple[int, int], int] = defaultdict(int)
    for edge, size in zip(hypergraph.edges, hypergraph.sizes, strict=True):
        for part in {parts[vertex] for vertex in edge}:
            sent[parts[edge[0]], part] += size
    where = [*range(count), *range(count)]  # region of each part

    def transfer_s() -> float:
        return sum((size * costs[where[a]][where[b]] for (a, b), size in sent.items()), 0.0)

    def places() -> list[int]:
        return [where[part] for part in parts[: len(placed)]]

    best_s, is_better = transfer_s(), True
    while is_better:
        is_better = False
        for one, other in itertools.combinations(range(count), 2):
            where[one], where[other] = where[other], where[one]
            found_s = transfer_s()
            if found_s < best_s and items.allow(places()):
                best_s, is_better = found_s, True
            else:
                where[one], where[other] = where[other], where[one]
    return places()
