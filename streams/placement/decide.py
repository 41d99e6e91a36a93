"""One decision about one task graph: a request in, a `Placement` out, or nothing to do.

    python -m streams.placement.decide < request.json

The agent runs it as a process of its own: the library that cuts holds Python's lock for seconds,
and a node would miss its heartbeats.
"""

import json
import math
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from schemas.errors import TaskGraphError
from schemas.registry import Record
from schemas.safe_text import safe_traceback
from streams.placement.graph import Links, Region, TaskGraph, check_regions
from streams.placement.measures import measure
from streams.placement.planner import Plan, plan
from streams.placement.readers import from_record
from streams.placement.rebalance import START_OVERHEAD, STOP_OVERHEAD, rebalance, resume

REFUSED_EXIT_CODE: Final = 3  # the output is then the reason
FIGURE_TOLERANCES: Final = {"cross_bytes": 0.0, "lif": 0.0, "transfer_s": 0.1}  # rates waver


def decide(request: Mapping[str, Any]) -> Record | None:
    """Place a graph that is new; rebalance one that is placed.

    Args:
        request: `graph`, a `TaskGraph`; `regions`, where it may run unless it says so itself;
            `rates`, rows of from, to, bytes per second; `placed`, region of each task that runs;
            `is_moving`, a rebalance is under way; `rebalance_above`, the overhead that begins
            one; `now_ms`. Optionally `down`, regions that no task enters or leaves unless it is
            pinned; `measured`, the links whose rates are; `limits`, rows like `rates`; and the last
            placement's `figures` and `assumed_links`.

    Returns:
        A `Placement`; None when the tasks and the figures stay.

    Raises:
        TaskGraphError: A task has no region to run in.
    """
    graph = from_record(request["graph"])
    regions = regions_of(graph, request["regions"])
    check_regions(graph, regions)
    links = Links.measured(request["rates"]).limited_to(request.get("limits", ()))
    placed = request["placed"]
    if down := {region.name for region in regions}.intersection(request.get("down", ())):
        after = _plan_around(graph, regions, links, request, down)
    else:
        after = _next_plan(graph, regions, links, request)
    found = placement(graph, after, "rebalance" if placed else "new", placed, request["now_ms"])
    is_current = all(
        math.isclose(found[key], figure, rel_tol=FIGURE_TOLERANCES[key], abs_tol=1e-9)
        for key, figure in request.get("figures", {}).items()
    )
    found["assumed_links"] = assumed_links(after, request.get("measured", ()))
    if any(link not in found["assumed_links"] for link in request.get("assumed_links") or ()):
        return found  # a measurement has confirmed what was assumed
    return None if is_current and found["assignment"] == placed else found


def _next_plan(
    graph: TaskGraph, regions: Sequence[Region], links: Links, request: Mapping[str, Any]
) -> Plan:
    if not request["placed"]:
        return plan(graph, regions, links)
    before = resume(graph, regions, links, request["placed"])
    above = request["rebalance_above"]
    if request["is_moving"]:
        above *= STOP_OVERHEAD / START_OVERHEAD
    return rebalance(graph, before, links, above).after


def _plan_around(
    graph: TaskGraph,
    regions: Sequence[Region],
    links: Links,
    request: Mapping[str, Any],
    down: set[str],
) -> Plan:
    """Plan without the regions that are down. Their tasks stay: behind a cut they may still run."""
    homes = [task.region or request["placed"].get(task.name) for task in graph.tasks]
    up = [region for region in regions if region.name not in down]
    if tasks := [task for task, home in enumerate(homes) if home not in down]:
        if not up:
            remedy = "all are down; new tasks wait until one is back, or the graph names another"
            raise TaskGraphError("regions", sorted(down), remedy)
        part = graph.part(tasks, {region.name for region in up})
        for task, place in zip(tasks, _next_plan(part, up, links, request).assignment, strict=True):
            homes[task] = up[place].name
    index = {region.name: number for number, region in enumerate(regions)}
    assignment = tuple(index[home] for home in homes)
    return Plan(tuple(regions), assignment, measure(graph, regions, links, assignment))


def placement(
    graph: TaskGraph, found: Plan, reason: str, placed: Mapping[str, str], now_ms: int
) -> Record:
    """Return the `Placement` of a plan, with the moves from what is `placed`."""
    names = [region.name for region in found.regions]
    assignment = {
        task.name: names[at] for task, at in zip(graph.tasks, found.assignment, strict=True)
    }
    moves = [
        {
            "task": task.name,
            "from_region": placed[task.name],
            "to_region": assignment[task.name],
            "state_bytes": task.state_bytes,
        }
        for task in graph.tasks
        if placed.get(task.name, assignment[task.name]) != assignment[task.name]
    ]
    measures = found.measures
    return {
        "graph": graph.name,
        "at_ms": now_ms,
        "reason": reason,
        "assignment": assignment,
        "moves": moves,
        "cross_bytes": measures.cross_bytes,
        "transfer_s": measures.transfer_s,
        "lif": measures.lif,
    }


def assumed_links(found: Plan, measured: Iterable[Sequence[str]]) -> list[list[str]]:
    """Return from and to of the links that a plan uses although their rate was not measured."""
    names = [region.name for region in found.regions]
    known = [list(link) for link in measured]
    used = ([names[source], names[target]] for source, target in found.measures.link_bytes)
    return sorted(link for link in used if link not in known)


def regions_of(graph: TaskGraph, others: Sequence[str]) -> Sequence[Region]:
    """Return where a graph may run: what it says, else the regions named."""
    return graph.regions or [Region(name) for name in others]


if __name__ == "__main__":
    try:
        json.dump(decide(json.load(sys.stdin)), sys.stdout)
    except TaskGraphError as error:
        json.dump(str(error), sys.stdout)
        sys.exit(REFUSED_EXIT_CODE)
    except Exception as error:  # noqa: BLE001 - stderr is the node's log
        sys.exit(safe_traceback(error))
