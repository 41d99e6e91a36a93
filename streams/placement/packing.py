"""Fits tasks into the memory of nodes, so that all can run at once.

The search is bounded, so it can miss a packing that leaves almost nothing free.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from streams.placement.graph import Task

_RETRIED_NODES_MAX: Final = 500_000  # bin packing can take for ever


class Node(NamedTuple):
    """A node.

    Attributes:
        name: Unique among all.
        region: Where it stands.
        cpus: Its cores.
        memory_bytes: Its memory; no limit unless it is stated.
        rack: Nodes of one rack are near each other.
    """

    name: str
    region: str
    cpus: float = 1.0
    memory_bytes: float = math.inf
    rack: str = ""


def pack(
    tasks: Sequence[Task], wishes: Mapping[int, Node], nodes: Sequence[Node]
) -> dict[int, Node]:
    """Return the node of each task that finds room, by the task's index.

    Args:
        tasks: Of the whole graph.
        wishes: The tasks to pack, and where each would be best if memory were free.
        nodes: Those that may be used.
    """
    order = sorted(wishes, key=lambda at: (tasks[at].region is None, -tasks[at].memory_bytes))
    ordered_wishes = {task: wishes[task] for task in order}
    hosts = _near_wishes(tasks, ordered_wishes, nodes)
    needed_bytes = sum(tasks[task].memory_bytes for task in wishes)
    if len(hosts) == len(wishes) or needed_bytes > sum(node.memory_bytes for node in nodes):
        return hosts
    return _search(tasks, ordered_wishes, nodes) or hosts


def _near_wishes(
    tasks: Sequence[Task], wishes: Mapping[int, Node], nodes: Sequence[Node]
) -> dict[int, Node]:
    """Grant the wishes that fit, and put each other task on the nearest node with room."""
    free_bytes = {node: node.memory_bytes for node in nodes}
    hosts = {}
    for task, wish in wishes.items():
        if tasks[task].memory_bytes <= free_bytes[wish]:
            hosts[task] = wish
            free_bytes[wish] -= tasks[task].memory_bytes
    for task, wish in wishes.items():
        if task not in hosts and (roomy := _with_room(tasks[task], free_bytes)):
            hosts[task] = max(
                roomy,
                key=lambda at: (at.region == wish.region, at.rack == wish.rack, free_bytes[at]),
            )
            free_bytes[hosts[task]] -= tasks[task].memory_bytes
    return hosts


def _search(
    tasks: Sequence[Task], wishes: Mapping[int, Node], nodes: Sequence[Node]
) -> dict[int, Node] | None:
    """Pack by the tightest fit, and backtrack; None if that finds no room for all in time."""
    order = [task for task in wishes if tasks[task].memory_bytes]
    free_bytes = {node: node.memory_bytes for node in nodes}
    chosen: list[tuple[Node, int]] = []  # for each task in order, with the rank of that choice
    rank = 0
    for _ in range(len(order) + _RETRIED_NODES_MAX // len(nodes)):
        task = order[len(chosen)]
        choices = _distinct_choices(tasks[task], wishes[task], free_bytes)
        if rank < len(choices):
            free_bytes[choices[rank]] -= tasks[task].memory_bytes
            chosen.append((choices[rank], rank))
            rank = 0
        elif chosen:
            node, failed_rank = chosen.pop()
            free_bytes[node] += tasks[order[len(chosen)]].memory_bytes
            rank = failed_rank + 1
        else:
            break
        if len(chosen) == len(order):
            return dict(wishes) | {at: node for at, (node, _) in zip(order, chosen, strict=True)}
    return None


def _distinct_choices(task: Task, wish: Node, free_bytes: Mapping[Node, float]) -> list[Node]:
    """Return one of each set of nodes that are alike now, the best first."""
    distinct = {(node.region, free_bytes[node]): node for node in _with_room(task, free_bytes)}
    return sorted(distinct.values(), key=lambda at: (at.region != wish.region, free_bytes[at]))


def _with_room(task: Task, free_bytes: Mapping[Node, float]) -> list[Node]:
    return [
        node
        for node, size in free_bytes.items()
        if task.memory_bytes <= size and task.region in (None, node.region)
    ]
