"""Inside a region: tasks go to nodes by CPU, memory and locality."""

from collections import Counter

import pytest

from schemas.errors import TaskGraphError
from streams.placement.graph import DataFile, Region, Task, TaskGraph
from streams.placement.nodes import Node, check_memory, fit_in_regions
from streams.placement.planner import plan

GIB = 1 << 30


def on_nodes(graph: TaskGraph, nodes: list[Node]) -> list[str]:
    placed = plan(graph, [Region("eu")])
    check_memory(graph, nodes)
    hosts = fit_in_regions(graph, placed.regions, placed.assignment, nodes)
    return [hosts[task].name for task in range(len(graph.tasks))]


def test_each_node_gets_work_by_its_cpus() -> None:
    graph = TaskGraph([Task(str(at)) for at in range(80)], [])
    nodes = [Node(f"n{cpus}", "eu", cpus, cpus * GIB) for cpus in (1, 1, 2, 4)]
    nodes[0] = nodes[0]._replace(name="n0")

    assert Counter(on_nodes(graph, nodes)) == {"n0": 10, "n1": 10, "n2": 20, "n4": 40}


def test_memory_counts_where_it_is_scarcer() -> None:
    tasks = [Task(str(at), memory_bytes=GIB if at < 4 else 0) for at in range(8)]
    found = on_nodes(
        TaskGraph(tasks, []), [Node("a", "eu", 4, 4 * GIB), Node("b", "eu", 4, 4 * GIB)]
    )

    assert Counter(found[:4]) == {"a": 2, "b": 2}


def test_what_shares_data_stays_in_a_rack() -> None:
    tasks = [Task(str(at)) for at in range(16)]
    files = [DataFile("f", 100, at % 2, (at,)) for at in range(2, 16)]
    racks = {f"n{at}": str(at % 2) for at in range(4)}
    found = on_nodes(
        TaskGraph(tasks, files), [Node(n, "eu", rack=rack) for n, rack in racks.items()]
    )

    for parity in (0, 1):
        assert len({racks[node] for node in found[parity::2]}) == 1
    assert set(Counter(found).values()) == {4}


def test_a_large_task_goes_where_it_fits() -> None:
    tasks = [Task(str(at), memory_bytes=GIB) for at in range(9)] + [Task("large", 1, 8 * GIB)]
    nodes = [Node(f"n{at}", "eu", 2, 3 * GIB) for at in range(3)] + [Node("big", "eu", 2, 9 * GIB)]

    assert on_nodes(TaskGraph(tasks, []), nodes)[-1] == "big"
    with pytest.raises(TaskGraphError, match=r"'large', memory"):
        on_nodes(TaskGraph(tasks, []), nodes[:3])
    with pytest.raises(TaskGraphError, match="eu"):
        on_nodes(TaskGraph(tasks, []), [])
