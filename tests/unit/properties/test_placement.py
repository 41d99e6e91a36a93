"""Placement: each task once, pins and limits kept, the same answer twice, the bytes as counted."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from schemas.errors import TaskGraphError
from streams.placement import partitioner
from streams.placement.graph import DataFile, Links, Region, Task, TaskGraph
from streams.placement.limits import items_of
from streams.placement.measures import blocks, measure, round_robin
from streams.placement.planner import plan

REGIONS = [Region("eu", 4), Region("us", 2), Region("ap", 2)]
NAMES = [region.name for region in REGIONS]
PIN = st.sampled_from([None, None, None, *NAMES])


@st.composite
def graphs(draw: st.DrawFn) -> TaskGraph:
    count = draw(st.integers(1, 25))
    numbers = st.integers(0, count - 1)
    work = st.floats(0, 1e6, allow_subnormal=False)
    tasks = [Task(f"t{at}", draw(work), region=draw(PIN)) for at in range(count)]
    file = st.builds(
        DataFile,
        st.just("f"),
        st.integers(0, 1 << 50),
        st.none() | numbers,
        st.lists(numbers, max_size=6).map(tuple),
        PIN,
    )
    return TaskGraph(tasks, draw(st.lists(file, max_size=40)))


@given(graph=graphs(), rate=st.sampled_from([1e3, 1e6]))
@example(graph=TaskGraph([Task("tiny", 1e-307)], []), rate=1e3)
def test_pins_and_limits_are_kept_and_the_answer_is_the_same_twice(
    graph: TaskGraph, rate: float
) -> None:
    links = Links(1e6, {("eu", "us"): rate})
    found = plan(graph, REGIONS, links)
    limits_s = items_of(graph, REGIONS).limits_s

    assert len(found.assignment) == len(graph.tasks)
    for task, place in zip(graph.tasks, found.assignment, strict=True):
        assert task.region in (None, NAMES[place])
    for load_s, region, limit_s in zip(found.measures.loads_s, REGIONS, limits_s, strict=True):
        assert load_s * region.capacity <= limit_s * (1 + 1e-6)
    assert plan(graph, REGIONS, links) == found


@given(graph=graphs())
def test_a_file_crosses_once_for_each_further_region(graph: TaskGraph) -> None:
    assignment = round_robin(graph, REGIONS)
    expected = 0
    for file in graph.files:
        places = {NAMES[assignment[task]] for task in file.tasks} | {file.region} - {None}
        expected += file.size_bytes * max(0, len(places) - 1)

    assert measure(graph, REGIONS, Links(), assignment).cross_bytes == expected


def chains(count: int, length: int) -> TaskGraph:
    """Chains of tasks that hand on a file each, named so that round-robin tears all."""
    tasks = [Task(f"{chain}.{at}") for at in range(length) for chain in range(count)]
    files = [DataFile("f", 1_000, at, (at + count,)) for at in range(count * (length - 1))]
    return TaskGraph(tasks, files)


def test_chains_are_not_torn() -> None:
    graph = chains(4, 10)
    found = plan(graph, [Region("a"), Region("b")])

    assert found.measures.cross_bytes == 0
    assert found.measures.lif == 0


def test_work_goes_by_capacity() -> None:
    found = plan(chains(8, 5), [Region("large", 3), Region("small", 1)])

    assert [found.assignment.count(place) for place in (0, 1)] == [30, 10]


def test_data_that_is_stored_draws_its_readers() -> None:
    graph = chains(2, 5)
    stored = DataFile("table", 10**9, None, (9,), "b")
    found = plan(TaskGraph(graph.tasks, [*graph.files, stored]), [Region("a"), Region("b")])

    assert {found.assignment[at] for at in range(1, 10, 2)} == {1}


def test_tasks_that_wait_for_each_other_stay_together() -> None:
    """Even where another cut would carry fewer bytes."""
    tasks = [Task(name) for name in "abcdefgh"]
    loop = [DataFile("f", 1, 0, (1,)), DataFile("f", 1, 1, (0,))]
    pulls = [DataFile("f", 100, 0, (at,)) for at in (2, 3, 4)]
    pulls += [DataFile("f", 100, 1, (at,)) for at in (5, 6, 7)]
    found = plan(TaskGraph(tasks, loop + pulls), [Region("a"), Region("b")])

    assert found.assignment[0] == found.assignment[1]


def test_parts_go_where_links_are_fast() -> None:
    """Two parts exchange much, and only one pair of regions has a good link."""
    tasks = [Task(str(at)) for at in range(30)]
    files = [DataFile("f", 10**9, at - at % 10, (at,)) for at in range(30)]
    files.append(DataFile("f", 10**6, 0, (10,)))
    regions = [Region("a"), Region("b"), Region("c")]
    rates = {(x, y): 1e3 for x in "abc" for y in "abc" if x != y}
    for fast in (("a", "b"), ("a", "c"), ("b", "c")):
        links = Links(1e3, rates | {fast: 1e8, fast[::-1]: 1e8})
        found = plan(TaskGraph(tasks, files), regions, links)

        assert {regions[found.assignment[task]].name for task in (0, 10)} == set(fast)


@pytest.mark.parametrize(
    ("regions", "message"),
    [
        ([], "1 to"),
        ([Region("a"), Region("a")], "once"),
        ([Region("a", 0)], "capacity"),
        ([Region("b")], "task 'x', region = 'a'"),
    ],
)
def test_regions_that_cannot_be_are_refused(regions: list[Region], message: str) -> None:
    with pytest.raises(TaskGraphError, match=message):
        plan(TaskGraph([Task("x", region="a")], []), regions)


@given(graph=graphs())
def test_no_more_crosses_than_between_plain_blocks_that_keep_the_limits(graph):
    items = items_of(graph, REGIONS)
    placed = items.placed_like(blocks(graph, REGIONS))
    rival = items.assignment(placed if items.allow(placed) else items.spread)
    rival_bytes = measure(graph, REGIONS, Links(), rival).cross_bytes

    assert plan(graph, REGIONS).measures.cross_bytes <= rival_bytes


def test_rounding_admits_no_further_tasks_to_a_region():
    graph = TaskGraph([Task(str(at)) for at in range(6_400)], [])
    regions = [Region(str(at)) for at in range(64)]
    hypergraph = partitioner.hypergraph_of(graph, regions, items_of(graph, regions))

    assert hypergraph.limits[0] // hypergraph.work[0] == 103


def test_a_cut_that_misses_a_limit_is_repaired(monkeypatch):
    monkeypatch.setattr(partitioner, "partition", lambda graph, *_: [0] * len(graph.work))
    measures = plan(chains(3, 20), [Region("a"), Region("b")]).measures

    assert (measures.cross_bytes, measures.lif) == (1_000, 0)


def test_plain_blocks_replace_a_poor_cut(monkeypatch):
    monkeypatch.setattr(partitioner, "partition", lambda *_: [0, 1] * 20)

    assert plan(chains(1, 40), [Region("a"), Region("b")]).measures.cross_bytes == 1_000
