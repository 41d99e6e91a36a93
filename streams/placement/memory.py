"""Places tasks in regions and on nodes together, so that no node lacks memory.

Memory comes before balance and traffic. A region whose nodes cannot hold its tasks passes on those
that add the least traffic. As a last resort tasks go wherever there is room, and cycles may split.
If they still do not fit at once, tasks that wait for each other take turns, with a warning.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from schemas.errors import TaskGraphError
from streams.placement.graph import Links, Region, TaskGraph, check_regions
from streams.placement.layout import Budget, Layout
from streams.placement.limits import items_of
from streams.placement.measures import Assignment, blocks, measure
from streams.placement.nodes import (
    check_memory,
    fit_in_regions,
    no_room_error,
    nodes_of,
    overfull,
)
from streams.placement.packing import Node, pack
from streams.placement.partitioner import hypergraph_of
from streams.placement.planner import Plan, plan

_ROUNDS_MAX: Final = 6


class NodePlan(NamedTuple):
    """A placement in regions, the name of each task's node, and a warning for each full node."""

    plan: Plan
    nodes: list[str]
    warnings: Sequence[str] = ()


def plan_on_nodes(
    graph: TaskGraph, regions: Sequence[Region], links: Links, nodes: Sequence[Node]
) -> NodePlan:
    """Place every task on a node.

    Raises:
        TaskGraphError: Says what does not fit; and as `plan`.
    """
    check_regions(graph, regions)
    try:
        return _plan_at_once(graph, regions, links, nodes)
    except TaskGraphError:
        if len(graph.simultaneous_groups) == 1:
            raise
    hosts = _fit_in_turns(graph, regions, links, nodes)
    warnings = [
        f"node {node.name} has {node.memory_bytes:,.0f} bytes of memory, and its tasks need "
        f"{needed_bytes:,.0f} together: run them in turns, or add memory"
        for node, needed_bytes in overfull(graph, hosts).items()
    ]
    return _plan_of(graph, regions, links, hosts)._replace(warnings=warnings)


def _fit_in_turns(
    graph: TaskGraph, regions: Sequence[Region], links: Links, nodes: Sequence[Node]
) -> dict[int, Node]:
    """Return each task's node. Tasks that run together change regions if theirs is too small."""
    cut = [*plan(graph, regions, links).assignment]
    hosts = fit_in_regions(graph, regions, tuple(cut), nodes, in_turns=True)
    if len(hosts) == len(graph.tasks):
        return hosts
    unordered = graph.simultaneous_groups[0]
    for group in graph.simultaneous_groups:
        if any(task not in hosts for task in group):
            places = () if group is unordered else _first_fit(graph, group, regions, nodes)
            if not places:
                places = _plan_at_once(graph.part(group), regions, links, nodes).plan.assignment
            for task, place in zip(group, places, strict=True):
                cut[task] = place
    hosts = fit_in_regions(graph, regions, tuple(cut), nodes, in_turns=True)
    if len(hosts) < len(graph.tasks):
        raise no_room_error(graph, hosts)
    return hosts


def _first_fit(
    graph: TaskGraph, cycle: Sequence[int], regions: Sequence[Region], nodes: Sequence[Node]
) -> Assignment:
    """Put a cycle into the first region that holds it, if any. Planning thousands takes minutes."""
    pins = {graph.tasks[task].region for task in cycle}
    for place, region in enumerate(regions):
        here = [node for node in nodes if node.region == region.name]
        if here and pins <= {None, region.name}:
            hosts = pack(graph.tasks, dict.fromkeys(cycle, here[0]), here)
            if len(hosts) == len(cycle):
                return (place,) * len(cycle)
    return ()


def _plan_of(
    graph: TaskGraph, regions: Sequence[Region], links: Links, hosts: Mapping[int, Node]
) -> NodePlan:
    index = {region.name: number for number, region in enumerate(regions)}
    in_order = [hosts[task] for task in range(len(graph.tasks))]
    assignment = tuple(index[node.region] for node in in_order)
    measures = measure(graph, regions, links, assignment)
    return NodePlan(Plan(tuple(regions), assignment, measures), [at.name for at in in_order])


def _plan_at_once(
    graph: TaskGraph, regions: Sequence[Region], links: Links, nodes: Sequence[Node]
) -> NodePlan:
    index = {region.name: number for number, region in enumerate(regions)}
    nodes = [node for node in nodes if node.region in index]
    check_memory(graph, nodes)
    graph = _with_large_tasks_pinned(graph, regions, nodes)
    plan_of = partial(_plan_of, graph, regions, links)
    cut = plan(graph, regions, links).assignment
    hosts = fit_in_regions(graph, regions, cut, nodes)
    if len(hosts) == len(graph.tasks):
        return plan_of(hosts)
    attempts = [_pass_on(graph, regions, start, nodes) for start in (cut, blocks(graph, regions))]
    if plans := [plan_of(attempt) for attempt in attempts if attempt]:
        return min(plans, key=lambda fitting: fitting.plan.measures.transfer_s)
    any_node = {index[node.region]: node for node in nodes}
    wishes = {task: hosts.get(task, any_node[region]) for task, region in enumerate(cut)}
    hosts = pack(graph.tasks, wishes, nodes)
    if len(hosts) < len(graph.tasks):
        raise no_room_error(graph, hosts)
    return plan_of(hosts)


def _largest_bytes(regions: Sequence[Region], nodes: Sequence[Node]) -> list[float]:
    return [
        max((node.memory_bytes for node in nodes if node.region == region.name), default=0)
        for region in regions
    ]


def _with_large_tasks_pinned(
    graph: TaskGraph, regions: Sequence[Region], nodes: Sequence[Node]
) -> TaskGraph:
    """Pin what fits only one region, so that the cut brings its partners there."""
    sizes = _largest_bytes(regions, nodes)
    largest = regions[sizes.index(max(sizes))].name
    second_bytes = max(sorted(sizes)[:-1], default=0)
    if not second_bytes:
        return graph
    tasks = [
        task._replace(region=largest) if task.memory_bytes > second_bytes else task
        for task in graph.tasks
    ]
    return replace(graph, tasks=tasks)


def _pass_on(
    graph: TaskGraph, regions: Sequence[Region], start: Assignment, nodes: Sequence[Node]
) -> dict[int, Node] | None:
    """Move items between regions until all have a node; None if that does not succeed."""
    items = items_of(graph, regions)
    placed = items.placed_like(start)
    task_bytes: list[list[int]] = [[] for _ in placed]
    for task, item in zip(graph.tasks, items.of_task, strict=True):
        task_bytes[item].append(task.memory_bytes)
    totals = [sum(node.memory_bytes for node in nodes_of(at.name, nodes)) for at in regions]
    largest_bytes = _largest_bytes(regions, nodes)
    memory = Budget([sum(sizes) for sizes in task_bytes], totals, placed)
    work = Budget(items.work_s, items.limits_s, placed)
    layout = Layout(hypergraph_of(graph, regions, items), placed, memory, work)

    def suits(item: int, region: int) -> bool:
        return max(task_bytes[item]) <= largest_bytes[region]

    def suitable(item: int) -> list[int]:
        return [region for region in range(len(regions)) if suits(item, region)]

    too_large = [item for item, region in enumerate(placed) if not suits(item, region)]
    for move in layout.cheapest_moves(too_large, suitable):
        layout.apply(move)
    for _ in range(_ROUNDS_MAX):
        layout.relieve(memory, suits)
        layout.relieve(work, lambda item, at: suits(item, at) and memory.has_room(item, at))
        if memory.overfull():
            break
        assignment = items.assignment(layout.placed)
        hosts = fit_in_regions(graph, regions, assignment, nodes)
        if len(hosts) == len(graph.tasks):
            return hosts
        # Nodes leave gaps, so a region holds less than their sum.
        for number, region in enumerate(assignment):
            if number not in hosts:
                held_bytes = min(memory.limits[region], memory.used[region])
                memory.limits[region] = held_bytes - graph.tasks[number].memory_bytes
    return None
