"""How much work each region takes, and what is placed as a whole."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from streams.placement.graph import Region, TaskGraph

IMBALANCE: Final = 0.03  # what a region may have above its share, if tasks allow it


class Items(NamedTuple):
    """Tasks that stay together, and the limits of the regions.

    Attributes:
        of_task: The item of each task.
        work_s: Work of each item.
        pins: Index of the only region that an item may be in, or -1.
        limits_s: How much work each region takes at most.
        spread: A placement within the limits, whatever crosses the WAN.
    """

    of_task: list[int]
    work_s: list[float]
    pins: list[int]
    limits_s: list[float]
    spread: list[int]

    def placed_like(self, assignment: Sequence[int]) -> list[int]:
        """Return a region for each item: its pin, or where its first task is."""
        placed = list(self.pins)
        for item, place in zip(self.of_task, assignment, strict=True):
            if placed[item] < 0:
                placed[item] = place
        return placed

    def assignment(self, placed: Sequence[int]) -> tuple[int, ...]:
        """Return the region of each task, given those of the items."""
        return tuple(placed[item] for item in self.of_task)

    def allow(self, placed: Sequence[int]) -> bool:
        """Tell whether a placement of the items keeps pins and limits."""
        loads = [0.0] * len(self.limits_s)
        for work_s, pin, place in zip(self.work_s, self.pins, placed, strict=True):
            if pin not in (-1, place):
                return False
            loads[place] += work_s
        return all(load <= limit for load, limit in zip(loads, self.limits_s, strict=True))


def items_of(graph: TaskGraph, regions: Sequence[Region]) -> Items:
    """Keep tasks together that wait for each other, and find limits that can be kept.

    A cycle of tasks that is more than the smallest region's share, or pinned to several regions,
    is placed task by task. So is any cycle, if the graph allows it.
    """
    index = {region.name: number for number, region in enumerate(regions)}
    capacity = sum(region.capacity for region in regions)
    share_s = sum(task.work_s for task in graph.tasks) / capacity
    smallest_s = share_s * min(region.capacity for region in regions)
    of_task = [0] * len(graph.tasks)
    work_s: list[float] = []
    pins: list[int] = []
    for cycle in graph.cycles:
        cycle_work_s = sum(graph.tasks[task].work_s for task in cycle)
        cycle_pins = {graph.tasks[task].region for task in cycle} - {None}
        is_whole = cycle_work_s <= smallest_s and len(cycle_pins) <= 1
        for part in [cycle] if is_whole and not graph.split_cycles else [[task] for task in cycle]:
            names = {name for task in part if (name := graph.tasks[task].region) is not None}
            for task in part:
                of_task[task] = len(work_s)
            work_s.append(sum(graph.tasks[task].work_s for task in part))
            pins.append(index[names.pop()] if names else -1)
    spread, busiest_s = _spread(work_s, pins, regions)
    most_s = max(busiest_s, share_s * (1 + IMBALANCE)) * (1 + 1e-9)  # floats do not add up exactly
    limits_s = [most_s * region.capacity for region in regions]
    return Items(of_task, work_s, pins, limits_s, spread)


def _spread(
    work_s: Sequence[float], pins: Sequence[int], regions: Sequence[Region]
) -> tuple[list[int], float]:
    """Place the heaviest item first, each where it is done earliest.

    Returns:
        The places, and the seconds that the busiest region computes.
    """
    placed = list(pins)
    loads = [0.0] * len(regions)
    for work, pin in zip(work_s, pins, strict=True):
        loads[pin] += work if pin >= 0 else 0.0
    places = range(len(regions))
    for item in sorted(range(len(work_s)), key=lambda item: -work_s[item]):
        if placed[item] < 0:
            work = work_s[item]
            placed[item] = min(places, key=lambda at: (loads[at] + work) / regions[at].capacity)
            loads[placed[item]] += work
    return placed, max(load / one.capacity for load, one in zip(loads, regions, strict=True))
