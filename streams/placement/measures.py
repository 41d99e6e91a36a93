"""What a placement costs: bytes between regions, imbalance, communication to computation."""

import bisect
import itertools
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from streams.placement.graph import DataFile, Links, Region, TaskGraph

Assignment = Sequence[int]  # the region's index for each task


@dataclass(frozen=True)
class Measures:
    """What is expected of a placement; `measure` has the formulas.

    Attributes:
        cross_bytes: Each file once for every further region that needs it.
        link_bytes: The same by (from, to), indexes of regions.
        transfer_s: Seconds that the links need for it, one after the other.
        loads_s: Seconds that each region computes, by all its capacity.
        run_s: Seconds of the busiest region, and of the transfers.
        ccr: Communication-to-computation ratio.
        lif: Load imbalance factor; 0 is perfect balance.
        utilisation: Expected share of the regions' capacity that is in use, at most.
    """

    cross_bytes: int
    link_bytes: dict[tuple[int, int], int]
    transfer_s: float
    loads_s: list[float]
    run_s: float
    ccr: float
    lif: float
    utilisation: float


def link_bytes(
    graph: TaskGraph, regions: Sequence[Region], assignment: Assignment
) -> dict[tuple[int, int], int]:
    """Return what crosses from region to region.

    A file is sent from where it is stored or written, once to each other region that reads it.
    What no task writes is taken to be where its first reader is.
    """
    index = {region.name: number for number, region in enumerate(regions)}
    crossing: dict[tuple[int, int], int] = defaultdict(int)
    for file in graph.files:
        places = {assignment[task] for task in file.tasks}
        if file.region is None and len(places) < 2:  # noqa: PLR2004 - stays in its region
            continue
        source = _source(file, index, assignment)
        for place in places - {source}:
            crossing[source, place] += file.size_bytes
    return dict(crossing)


def _source(file: DataFile, index: dict[str, int], assignment: Assignment) -> int:
    return assignment[file.tasks[0]] if file.region is None else index[file.region]


def measure(
    graph: TaskGraph, regions: Sequence[Region], links: Links, assignment: Assignment
) -> Measures:
    """Measure a placement."""
    crossing = link_bytes(graph, regions, assignment)
    costs = links.seconds_per_byte(regions)
    transfer_s = sum(size * costs[a][b] for (a, b), size in crossing.items())
    loads = [0.0] * len(regions)
    for task, place in zip(graph.tasks, assignment, strict=True):
        loads[place] += task.work_s
    work_s = sum(loads)
    loads_s = [load / region.capacity for load, region in zip(loads, regions, strict=True)]
    mean_s = work_s / sum(region.capacity for region in regions)
    busiest_s = max(loads_s)
    least_s = max(busiest_s, _critical_path_s(graph, costs, assignment))
    return Measures(
        cross_bytes=sum(crossing.values()),
        link_bytes=crossing,
        transfer_s=transfer_s,
        loads_s=loads_s,
        run_s=busiest_s + transfer_s,
        ccr=transfer_s / work_s if work_s else 0.0,
        lif=busiest_s / mean_s - 1 if work_s else 0.0,
        utilisation=mean_s / least_s if least_s else 0.0,
    )


def _critical_path_s(graph: TaskGraph, costs: list[list[float]], assignment: Assignment) -> float:
    """Return how long the longest chain of tasks takes, with the transfers between them."""
    read: list[list[DataFile]] = [[] for _ in graph.tasks]
    for file in graph.files:
        if file.writer is not None:
            for reader in file.readers:
                read[reader].append(file)
    done_s = [0.0] * len(graph.tasks)
    for component in graph.cycles:
        for task in component:  # inside a cycle only what is done before counts
            place = assignment[task]
            ready_s = max(
                (
                    done_s[file.writer] + file.size_bytes * costs[assignment[file.writer]][place]
                    for file in read[task]
                    if file.writer is not None
                ),
                default=0.0,
            )
            done_s[task] = ready_s + graph.tasks[task].work_s
    return max(done_s)


def round_robin(graph: TaskGraph, regions: Sequence[Region]) -> list[int]:
    """Place tasks in the order of the input, one region after the other; pins are kept."""
    index = {region.name: number for number, region in enumerate(regions)}
    return [
        number % len(regions) if task.region is None else index[task.region]
        for number, task in enumerate(graph.tasks)
    ]


def blocks(graph: TaskGraph, regions: Sequence[Region]) -> list[int]:
    """Cut the tasks, in the order of the input, into a block for each region; pins are kept."""
    index = {region.name: number for number, region in enumerate(regions)}
    *borders, capacity = itertools.accumulate(region.capacity for region in regions)
    total_s = sum(task.work_s for task in graph.tasks) or 1.0
    done_s = 0.0
    assignment = []
    for task in graph.tasks:
        block = bisect.bisect(borders, (done_s + task.work_s / 2) / total_s * capacity)
        assignment.append(block if task.region is None else index[task.region])
        done_s += task.work_s
    return assignment
