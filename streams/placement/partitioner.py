"""The cut itself, by Mt-KaHyPar: a file costs its size for each further region that needs it."""

import functools
import importlib
import math
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from streams.placement.graph import Region, TaskGraph
from streams.placement.limits import IMBALANCE, Items

_SUM_MAX: Final = 1_000_000_000  # the library counts in 32 bits
_ROUNDING_SHARE_MAX: Final = 1e-5  # of a limit


class Hypergraph(NamedTuple):
    """Vertices are items; an edge joins all that need the same data, its source first.

    Attributes:
        edges: Vertices of each edge.
        sizes: Bytes of each edge.
        work: Of each vertex, scaled, at least 1: Mt-KaHyPar forgets pins of vertices without.
        pins: Region of each vertex, or -1.
        limits: Work that each region takes, scaled alike.
    """

    edges: list[tuple[int, ...]]
    sizes: list[int]
    work: list[int]
    pins: list[int]
    limits: list[int]

    def with_stores(self, placed: Sequence[int]) -> list[int]:
        """Add to the regions of the items those of the vertices that stored data hangs on."""
        return [*placed, *self.pins[len(placed) :]]

    def crossing_bytes(self, placed: Sequence[int]) -> int:
        """Return what crosses if each item is in that region."""
        placed = self.with_stores(placed)
        return sum(
            size * (len({placed[vertex] for vertex in edge}) - 1)
            for edge, size in zip(self.edges, self.sizes, strict=True)
        )

    def in_order(self, order: Sequence[int]) -> "Hypergraph":
        """Return the same with its vertices in another order."""
        number = [0] * len(order)
        for new, old in enumerate(order):
            number[old] = new
        return self._replace(
            edges=[tuple(number[vertex] for vertex in edge) for edge in self.edges],
            work=[self.work[old] for old in order],
            pins=[self.pins[old] for old in order],
        )


def hypergraph_of(graph: TaskGraph, regions: Sequence[Region], items: Items) -> Hypergraph:
    """Build what is cut; data that is stored in a region hangs on a vertex pinned there."""
    anchors = {region.name: len(items.work_s) + at for at, region in enumerate(regions)}
    sizes: Counter[tuple[int, ...]] = Counter()
    for file in graph.files:
        needed = [items.of_task[task] for task in file.tasks]
        if file.region is not None:
            needed.insert(0, anchors[file.region])
        edge = tuple(dict.fromkeys(needed))
        if len(edge) > 1 and file.size_bytes:
            sizes[edge] += file.size_bytes
    is_stored = any(file.region is not None for file in graph.files)
    stored = range(len(regions)) if is_stored else ()
    most = _SUM_MAX // len(regions)  # of a region's limit: their sum has to fit, too
    scale = most / max(sum(items.work_s), 1e-9)  # finite, however little work there is
    work = [max(1, round(work_s * scale)) for work_s in items.work_s] + [1 for _ in stored]
    limits = _scaled_limits(items, work)
    return Hypergraph(list(sizes), list(sizes.values()), work, [*items.pins, *stored], limits)


def _scaled_limits(items: Items, work: Sequence[int]) -> list[int]:
    """Give each region the same share of the rounded work as of the exact one.

    A few large items that fill a region exactly need room for their rounding. That room must not
    grow with the graph, or it would admit further items.
    """
    total_s, total = sum(items.work_s), sum(work)
    shares = [min(1.0, limit_s / total_s) if total_s else 1.0 for limit_s in items.limits_s]
    return [
        math.ceil(share * total + min(len(work), share * total * _ROUNDING_SHARE_MAX))
        for share in shares
    ]


def cut(hypergraph: Hypergraph, attempt: int = 0) -> list[int]:
    """Return a region for each vertex, so that few bytes cross.

    Pins are kept. Limits are asked for, but the library may miss them.

    Args:
        hypergraph: What is cut; it has an edge.
        attempt: Another number gives another answer: the library depends on the order of vertices.
    """
    if not attempt:
        return partition(hypergraph)
    # Multiplying by a large odd number shuffles, and always alike.
    order = sorted(
        range(len(hypergraph.work)), key=lambda at: (at + 1) * attempt * 2_654_435_761 % (1 << 32)
    )
    placed = [0] * len(order)
    for old, place in zip(order, partition(hypergraph.in_order(order)), strict=True):
        placed[old] = place
    return placed


@functools.cache
def _mtkahypar() -> tuple[Any, Any]:
    """Return the module and its initializer, of which a process may have one."""
    module = importlib.import_module("mtkahypar")
    return module, module.initialize(1, print_warnings=False)


def partition(hypergraph: Hypergraph, before: Sequence[int] | None = None) -> list[int]:
    """Cut anew, or improve what was `before`: then few vertices move."""
    module, library = _mtkahypar()
    edges, sizes, work, pins, limits = hypergraph
    part_count = len(limits)
    context = library.context_from_preset(module.PresetType.DETERMINISTIC_QUALITY)
    context.set_partitioning_parameters(part_count, IMBALANCE, module.Objective.KM1)
    context.set_individual_target_block_weights(limits)
    counted = sum(
        size * (min(part_count, len(edge)) - 1) for edge, size in zip(edges, sizes, strict=True)
    )
    scale = min(1.0, _SUM_MAX / counted)
    weights = [max(1, round(size * scale)) for size in sizes]
    built = library.create_hypergraph(context, len(work), len(edges), edges, work, weights)
    if any(pin >= 0 for pin in pins):
        built.add_fixed_vertices(pins, part_count)
    if before is None:
        found = built.partition(context)
    else:
        found = built.create_partitioned_hypergraph(context, part_count, before)
        found.improve_partition(context, 1)
    placed: list[int] = found.get_partition()
    return placed
