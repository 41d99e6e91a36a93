"""Which node of its region runs a task: recursive bisection by CPU, memory and locality.

The nodes of a region are halved, racks first; the planner cuts the tasks to match, so that tasks
that share data stay in a rack, and each half gets what its CPUs and its memory can take. And so on
until one node is left. Tasks that overfill a node's memory then go to another.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from schemas.errors import TaskGraphError
from streams.placement.graph import Region, Task, TaskGraph
from streams.placement.measures import Assignment
from streams.placement.packing import Node, pack
from streams.placement.planner import plan

_NAMED_MAX: Final = 5


def fit_in_regions(
    graph: TaskGraph,
    regions: Sequence[Region],
    assignment: Assignment,
    nodes: Sequence[Node],
    *,
    in_turns: bool = False,
) -> dict[int, Node]:
    """Return the node of each task that finds room in its region; raises as `nodes_of`.

    With `in_turns`, tasks that wait for each other may use the same memory.
    """
    hosts: dict[int, Node] = {}
    for place, region in enumerate(regions):
        if tasks := [task for task, at in enumerate(assignment) if at == place]:
            here = nodes_of(region.name, nodes)
            wishes: dict[int, Node] = {}
            _bisect(graph, tasks, here, wishes)
            for group in graph.simultaneous_groups if in_turns else [[*wishes]]:
                if wanted := {task: wishes[task] for task in group if task in wishes}:
                    hosts |= pack(graph.tasks, wanted, here)
    return hosts


def overfull(graph: TaskGraph, hosts: Mapping[int, Node]) -> dict[Node, int]:
    """Return the nodes that cannot run these tasks at once, with the bytes that this would take."""
    needed_bytes = Counter[Node]()
    for task, node in hosts.items():
        needed_bytes[node] += graph.tasks[task].memory_bytes
    return {node: size for node, size in needed_bytes.items() if size > node.memory_bytes}


def nodes_of(region: str, nodes: Sequence[Node]) -> list[Node]:
    """Return a region's nodes by rack; raises `TaskGraphError` if it has none."""
    here = [node for node in nodes if node.region == region]
    if not here:
        raise TaskGraphError("nodes", region, "give at least one node of this region")
    return sorted(here, key=lambda node: str(node.rack))


def check_memory(graph: TaskGraph, nodes: Sequence[Node]) -> None:
    """Raise `TaskGraphError` where the sizes alone show that no placement fits."""
    for region in sorted({task.region for task in graph.tasks if task.region}):
        pinned = [task for task in graph.tasks if task.region == region]
        _check_sizes(pinned, nodes_of(region, nodes), region)
    if nodes:
        _check_sizes(graph.tasks, nodes, "the regions")


def _check_sizes(tasks: Sequence[Task], nodes: Sequence[Node], where: str) -> None:
    task = max(tasks, key=lambda task: task.memory_bytes)
    if task.memory_bytes > _largest(nodes):
        remedy = f"no node of {where} is large enough; the largest has {_largest(nodes):,.0f} bytes"
        raise TaskGraphError(f"task {task.name!r}, memory", task.memory_bytes, remedy)
    needed_bytes = sum(task.memory_bytes for task in tasks)
    held_bytes = sum(node.memory_bytes for node in nodes)
    if needed_bytes > held_bytes:
        remedy = (
            f"the nodes of {where} have {held_bytes:,.0f} bytes; "
            f"add at least {needed_bytes - held_bytes:,.0f}, or remove tasks"
        )
        raise TaskGraphError(f"memory of {len(tasks):,} tasks", needed_bytes, remedy)


def no_room_error(graph: TaskGraph, hosts: Mapping[int, Node]) -> TaskGraphError:
    """Name the tasks that have no node."""
    left_out = [task for number, task in enumerate(graph.tasks) if number not in hosts]
    remedy = (
        f"found no room for {len(left_out):,} of {len(graph.tasks):,} tasks; "
        f"add nodes with {sum(task.memory_bytes for task in left_out):,.0f} bytes of memory"
    )
    return TaskGraphError("tasks", [task.name for task in left_out[:_NAMED_MAX]], remedy)


def _largest(nodes: Sequence[Node]) -> float:
    return max(node.memory_bytes for node in nodes)


def _bisect(graph: TaskGraph, tasks: list[int], nodes: list[Node], wishes: dict[int, Node]) -> None:
    if not tasks:
        return
    if len(nodes) == 1:
        for task in tasks:
            wishes[task] = nodes[0]
        return
    middle = _middle(nodes)
    halves = nodes[:middle], nodes[middle:]
    regions = [Region(str(side), _share(half, nodes)) for side, half in enumerate(halves)]
    placed = plan(_part(graph, tasks, halves), regions).assignment
    for side, half in enumerate(halves):
        chosen = [task for task, at in zip(tasks, placed, strict=True) if at == side]
        _bisect(graph, chosen, half, wishes)


def _middle(nodes: Sequence[Node]) -> int:
    """Return where to halve the CPUs: between two racks, if there are two."""
    places = range(1, len(nodes))
    between = [at for at in places if nodes[at - 1].rack != nodes[at].rack]
    half = sum(node.cpus for node in nodes) / 2
    return min(between or places, key=lambda at: abs(sum(n.cpus for n in nodes[:at]) - half))


def _share(half: Sequence[Node], nodes: Sequence[Node]) -> float:
    """Return the share of CPUs or memory that a half has, whichever is less."""
    cpu_share = sum(node.cpus for node in half) / sum(node.cpus for node in nodes)
    memory_bytes = sum(node.memory_bytes for node in nodes)
    if math.isinf(memory_bytes):
        return cpu_share
    return min(cpu_share, sum(node.memory_bytes for node in half) / memory_bytes)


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
    return replace(graph.part(tasks), tasks=taken)
