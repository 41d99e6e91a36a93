"""Which few tasks should move, now that work, traffic or links are not what they were.

A placement is measured by the seconds of a run: what the busiest region computes, and what the
links transfer. Its overhead is how much longer that takes than it would in the placement that the
planner finds near it. A task's state counts as data stored where it runs, so the cut itself weighs
moving it against what that saves. Where such moves fall short, tasks swap towards a cut made anew.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from streams.placement import partitioner
from streams.placement.graph import DataFile, Links, Region, TaskGraph
from streams.placement.limits import Items, items_of
from streams.placement.measures import measure
from streams.placement.planner import Plan, best_cut, match_regions, plan
from streams.placement.swaps import step_towards

START_OVERHEAD: Final = 0.15  # moves begin above this
STOP_OVERHEAD: Final = 0.10  # and go on, round by round, down to this
MOVED_SHARE_MAX: Final = 0.10  # of all tasks, in one round
_DETOUR_SAVING: Final = 0.5  # of a run: a goal that saves this is worth a worse round on the way
_ATTEMPTS: Final = 6  # each asks for about half the moves of the one before


@dataclass(frozen=True)
class Rebalance:
    """What a look at a placement found.

    Attributes:
        before: The placement as it is.
        after: With the moves made; equal to `before` where none pays.
        overhead: How much longer a run takes than in the best placement near it.
        moved: Indexes of the tasks that move.
        state_s: Seconds that it takes to copy their state.
    """

    before: Plan
    after: Plan
    overhead: float
    moved: tuple[int, ...] = ()
    state_s: float = 0.0


def resume(
    graph: TaskGraph, regions: Sequence[Region], links: Links, placed: Mapping[str, str]
) -> Plan:
    """Return the placement of a graph that changed: what is placed stays, what is new is placed.

    Args:
        graph: As it is now.
        regions: Where it may run.
        links: What they carry.
        placed: Region of each task that runs, by names.
    """
    names = {region.name for region in regions}
    known = {task: region for task, region in placed.items() if region in names}
    tasks = [task._replace(region=task.region or known.get(task.name)) for task in graph.tasks]
    assignment = plan(replace(graph, tasks=tasks), regions, links).assignment
    return Plan(tuple(regions), assignment, measure(graph, regions, links, assignment))


def rebalance(
    graph: TaskGraph, before: Plan, links: Links, above: float = START_OVERHEAD
) -> Rebalance:
    """Find the moves that pay.

    There are none unless the overhead is above `above`, and none whose state takes longer to copy
    than one run gets shorter. At most `MOVED_SHARE_MAX` of the tasks move, or the few that a swap
    needs; the rest is for the next round.

    Args:
        graph: With work and bytes as they are now.
        before: Where its tasks run.
        links: What they carry now.
        above: `STOP_OVERHEAD` while a rebalance is under way, else `START_OVERHEAD`.
    """
    items = items_of(graph, before.regions)
    now = replace(before, measures=measure(graph, before.regions, links, before.assignment))
    if len(now.regions) == 1 or min(items.pins) >= 0:
        return Rebalance(now, now, 0.0)
    nearby = _nearby(graph, now, links, items, above)
    return _swapped(graph, nearby, links, items, above) or nearby


def _nearby(graph: TaskGraph, now: Plan, links: Links, items: Items, above: float) -> Rebalance:
    """Return the moves that refining the present cut finds."""
    overhead = 0.0
    for attempt in range(_ATTEMPTS):
        after = _improved(graph, now, links, items, attempt)
        if attempt == 0:
            overhead = now.measures.run_s / (after.measures.run_s or 1.0) - 1
            if overhead <= above:
                break
        step = _change(graph, now, after, links, overhead)
        is_few = len(step.moved) <= max(1, MOVED_SHARE_MAX * len(graph.tasks))
        if is_few and _gain_s(step) > 0:
            return step
    return Rebalance(now, now, overhead)


def _swapped(
    graph: TaskGraph, nearby: Rebalance, links: Links, items: Items, above: float
) -> Rebalance | None:
    """Return a step towards a new cut, if that is better than the moves `nearby`."""
    now, rival = nearby.before, nearby.after.measures
    if nearby.moved and rival.transfer_s <= _DETOUR_SAVING * rival.run_s:
        return None
    run_s = now.measures.run_s
    ideal_s = sum(items.work_s) / sum(region.capacity for region in now.regions)
    if run_s <= ideal_s * (1 + above):
        return None
    staying = partitioner.hypergraph_of(_with_state(graph, now, 1), now.regions, items)
    costs = links.seconds_per_byte(now.regions)
    goal = match_regions(staying, items, costs, best_cut(staying, items))
    best = _plan_of(graph, now, links, items.assignment(goal))
    overhead = run_s / (best.measures.run_s or 1.0) - 1
    whole_way = _change(graph, now, best, links, overhead)
    if overhead <= above or _gain_s(whole_way) <= 0:
        return None
    traffic = partitioner.hypergraph_of(graph, now.regions, items)
    placed = items.placed_like(now.assignment)
    stepped = step_towards(traffic, items, placed, goal, MOVED_SHARE_MAX * len(graph.tasks))
    # A cycle that is apart now is joined only if the step moves it: it would exceed the count.
    assignment = tuple(
        place if stepped[item] == placed[item] else stepped[item]
        for item, place in zip(items.of_task, now.assignment, strict=True)
    )
    step = _change(graph, now, _plan_of(graph, now, links, assignment), links, overhead)
    # Long chains that swap their ends save nothing before the last round.
    saved_s = rival.transfer_s - best.measures.transfer_s - whole_way.state_s
    added_s = step.after.measures.transfer_s - now.measures.transfer_s
    is_worth_a_detour = saved_s > max(_DETOUR_SAVING * rival.run_s, added_s)
    is_on_the_way = not nearby.moved and added_s <= 0 and saved_s > START_OVERHEAD * run_s
    is_better = _gain_s(step) > _gain_s(nearby) or is_on_the_way or is_worth_a_detour
    return step if step.moved and is_better else None


def _change(graph: TaskGraph, now: Plan, after: Plan, links: Links, overhead: float) -> Rebalance:
    places = zip(now.assignment, after.assignment, strict=True)
    moved = tuple(task for task, (old, new) in enumerate(places) if old != new)
    return Rebalance(now, after, overhead, moved, _state_s(graph, now, after, links, moved))


def _gain_s(change: Rebalance) -> float:
    return change.before.measures.run_s - change.after.measures.run_s - change.state_s


def _plan_of(graph: TaskGraph, now: Plan, links: Links, assignment: tuple[int, ...]) -> Plan:
    return Plan(now.regions, assignment, measure(graph, now.regions, links, assignment))


def _improved(graph: TaskGraph, now: Plan, links: Links, items: Items, attempt: int) -> Plan:
    """Return a better placement near this one; the later the attempt, the nearer."""
    part = 0.5**attempt  # of the way from the loads as they are to the limits
    loads_s = [
        load_s * region.capacity
        for load_s, region in zip(now.measures.loads_s, now.regions, strict=True)
    ]
    limits_s = [
        max(limit_s, limit_s * part + load_s * (1 - part))
        for limit_s, load_s in zip(items.limits_s, loads_s, strict=True)
    ]
    # What it costs to move any task, so that only those that gain more than others do.
    inertia = round((1 / part - 1) * now.measures.cross_bytes / len(graph.tasks)) + 1
    limited = items._replace(limits_s=limits_s)
    hypergraph = partitioner.hypergraph_of(_with_state(graph, now, inertia), now.regions, limited)
    start = hypergraph.with_stores(items.placed_like(now.assignment))
    found = partitioner.partition(hypergraph, start)
    return _plan_of(graph, now, links, items.assignment(found))


def _with_state(graph: TaskGraph, now: Plan, inertia: int) -> TaskGraph:
    """Add each task's state, and `inertia` bytes, as a file that is stored where it runs."""
    state = [
        DataFile("state", task.state_bytes + inertia, None, (at,), now.regions[place].name)
        for at, (task, place) in enumerate(zip(graph.tasks, now.assignment, strict=True))
    ]
    return replace(graph, files=[*graph.files, *state])


def _state_s(graph: TaskGraph, now: Plan, after: Plan, links: Links, moved: Sequence[int]) -> float:
    costs = links.seconds_per_byte(now.regions)
    return sum(
        (
            graph.tasks[task].state_bytes * costs[now.assignment[task]][after.assignment[task]]
            for task in moved
        ),
        0.0,
    )
