"""Which node of its region runs a task: recursive bisection by CPU, memory and locality.

The nodes of a region are halved, racks first; the planner cuts the tasks to match, so that tasks
that share data stay in a rack, and each half gets what its CPUs and its memory can take. And so on
until one node is left.
"""

from collections.abc import Sequence
from typing import NamedTuple

from schemas.errors import TaskGraphError
from streams.placement.graph import Region, Task, TaskGraph
from streams.placement.planner import Plan, plan


class Node(NamedTuple):
    """A node.

    Attributes:
        name: Unique among all.
        region: Where it stands.
        cpus: Its cores.
        memory_bytes: Its memory.
        rack: Nodes of one rack are near each other.
    """

    name: str
    region: str
    cpus: float = 1.0
    memory_bytes: int = 1 << 30
    rack: str = ""


def place_on_nodes(graph: TaskGraph, found: Plan, nodes: Sequence[Node]) -> list[str]:
    """Return the name of a node for each task.

    Raises:
        TaskGraphError: A region with tasks has no node, or none with the memory for one of them.
    """
    names = [""] * len(graph.tasks)
    for place, region in enumerate(found.regions):
        tasks = [task for task, at in enumerate(found.assignment) if at == place]
        here = sorted((one for one in nodes if one.region == region.name), key=lambda n: n.rack)
        if tasks and not here:
            raise TaskGraphError("nodes", region.name, "give at least one node of this region")
        for task in tasks:
            needed = graph.tasks[task].memory_bytes
            if needed > _largest(here):
                remedy = f"no node of {region.name} is large enough"
                raise TaskGraphError(f"task {graph.tasks[task].name!r}, memory", needed, remedy)
        _bisect(graph, tasks, here, names)
    return names


def _largest(nodes: Sequence[Node]) -> int:
    return max(node.memory_bytes for node in nodes)


def _bisect(graph: TaskGraph, tasks: list[int], nodes: list[Node], names: list[str]) -> None:
    if not tasks:
        return
    if len(nodes) == 1:
        for task in tasks:
            names[task] = nodes[0].name
        return
    middle = _middle(nodes)
    halves = nodes[:middle], nodes[middle:]
    regions = [Region(str(side), _share(half, nodes)) for side, half in enumerate(halves)]
    placed = plan(_part(graph, tasks, halves), regions).assignment
    for side, half in enumerate(halves):
        chosen = [task for task, at in zip(tasks, placed, strict=True) if at == side]
        _bisect(graph, chosen, half, names)


def _middle(nodes: Sequence[Node]) -> int:
    """Return where to halve the CPUs: between two racks, if there are two."""
    places = range(1, len(nodes))
    between = [at for at in places if nodes[at - 1].rack != nodes[at].rack]
    half = sum(node.cpus for node in nodes) / 2
    return min(between or places, key=lambda at: abs(sum(n.cpus for n in nodes[:at]) - half))


def _share(half: Sequence[Node], nodes: Sequence[Node]) -> float:
    """Return the share of CPUs or memory that a half has, whichever is less."""
    return min(
        sum(node.cpus for node in half) / sum(node.cpus for node in nodes),
        sum(node.memory_bytes for node in half) / sum(node.memory_bytes for node in nodes),
    )


def _part(graph: TaskGraph, tasks: list[int], halves: Sequence[Sequence[Node]]) -> TaskGraph:
    """Take some tasks out of a graph; work is their share of CPU or memory, whichever is more.

    A task that needs more memory than any node of one half has is pinned to the other.
    """
    work_s = sum(graph.tasks[task].work_s for task in tasks) or 1.0
    memory = sum(graph.tasks[task].memory_bytes for task in tasks) or 1
    larger = max((0, 1), key=lambda side: _largest(halves[side]))
    limit = _largest(halves[1 - larger])
    taken = [
        Task(
            one.name,
            max(one.work_s / work_s, one.memory_bytes / memory),
            region=str(larger) if one.memory_bytes > limit else None,
        )
        for one in (graph.tasks[task] for task in tasks)
    ]
    index = {task: number for number, task in enumerate(tasks)}
    files = []
    for file in graph.files:
        readers = tuple(index[reader] for reader in file.readers if reader in index)
        writer = None if file.writer is None else index.get(file.writer)
        files.append(file._replace(writer=writer, readers=readers, region=None))
    return TaskGraph(taken, [file for file in files if len(file.tasks) > 1])
