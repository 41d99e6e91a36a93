"""Rebalancing: few tasks move, only where it pays, and what is placed stays otherwise."""

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from streams.placement.graph import DataFile, Links, Region, Task, TaskGraph
from streams.placement.planner import plan
from streams.placement.rebalance import MOVED_SHARE_MAX, START_OVERHEAD, rebalance, resume

REGIONS = [Region("eu"), Region("us"), Region("ap")]
NAMES = [region.name for region in REGIONS]


def ring(count: int, state_bytes: int = 0) -> TaskGraph:
    """Tasks that each pass a megabyte to the next."""
    tasks = [Task(f"t{at}", 10, state_bytes=state_bytes) for at in range(count)]
    return TaskGraph(tasks, [DataFile("f", 10**6, at, (at + 1,)) for at in range(count - 1)])


def slowed(graph: TaskGraph, factors: list[float]) -> TaskGraph:
    tasks = [
        task._replace(work_s=task.work_s * factor)
        for task, factor in zip(graph.tasks, factors, strict=False)
    ]
    return replace(graph, tasks=[*tasks, *graph.tasks[len(tasks) :]])


@settings(max_examples=settings.default.max_examples // 3)
@given(
    factors=st.lists(st.floats(0.1, 10), min_size=60, max_size=60),
    state_bytes=st.sampled_from([0, 10**6, 10**9, 10**12]),
)
def test_few_tasks_move_and_a_run_gains_more_than_they_cost(
    factors: list[float], state_bytes: int
) -> None:
    graph = ring(60, state_bytes)
    before = plan(graph, REGIONS)
    found = rebalance(slowed(graph, factors), before, Links())
    moved = [at for at in range(60) if before.assignment[at] != found.after.assignment[at]]

    assert list(found.moved) == moved
    assert len(moved) <= MOVED_SHARE_MAX * 60
    if moved:
        assert found.overhead > START_OVERHEAD
        assert found.before.measures.run_s - found.after.measures.run_s > found.state_s


def test_a_region_that_became_slow_is_relieved_round_by_round() -> None:
    graph = ring(120)
    before = plan(graph, REGIONS)
    graph = slowed(graph, [1.0 if place else 3.0 for place in before.assignment])
    found = rebalance(graph, before, Links())
    rounds = 0
    while found.moved:
        rounds += 1
        found = rebalance(graph, found.after, Links())

    assert 2 <= rounds <= 6
    assert found.after.measures.lif < START_OVERHEAD
    assert found.after.measures.cross_bytes <= 4 * before.measures.cross_bytes


def test_small_changes_move_nothing() -> None:
    graph = ring(60)
    before = plan(graph, REGIONS)
    found = rebalance(
        slowed(graph, [1.0 if p else 1.1 for p in before.assignment]), before, Links()
    )

    assert found.moved == ()
    assert found.after == found.before


def test_new_tasks_are_placed_and_others_stay() -> None:
    graph = ring(30)
    placed = {task.name: NAMES[at % 3] for at, task in enumerate(graph.tasks[:20])}
    found = resume(graph, REGIONS, Links(), placed | {"gone": "eu", "t3": "closed region"})

    for at in range(20):
        assert at == 3 or NAMES[found.assignment[at]] == placed[f"t{at}"]
    assert len(found.assignment) == 30
