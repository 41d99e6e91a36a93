"""Work grows with the sum of a change's size and its entity's, not with their product."""

import sys

import pytest

from benchmarks.large_entities import ARRAY_BATCH, Regions, cases, churned
from tests.harness.reviewed_regions import World

SIZES = (70, 210)
GROWTH_MAX = 3.3


@pytest.fixture(autouse=True)
def small_values_count_as_large(monkeypatch):
    monkeypatch.setattr("streams.state.rules.narrowing.LARGE_CHARS", 200)
    monkeypatch.setattr("streams.state.rules.excerpts.LARGE_CHARS", 200)
    monkeypatch.setattr("streams.state.rules.screening._SEARCHED_CHARS_MAX", 200)


def lines_run(work, *arguments):
    """Count the lines of Python that a call runs."""
    count = 0

    def trace(*_):
        nonlocal count
        count += 1
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        work(*arguments)
    finally:
        sys.settrace(previous)
    return count


@pytest.mark.parametrize("name", [name for name in cases(1) if name != ARRAY_BATCH])
def test_three_times_the_members_take_three_times_the_work(name):
    sized = [cases(size)[name] for size in SIZES]
    for route in (Regions.post, Regions.produce):
        small, large = (lines_run(route, Regions(before), changes) for before, changes in sized)

        assert large < GROWTH_MAX * small, route


@pytest.mark.parametrize("rules", [1, 2])
def test_discards_that_overtake_their_inserts_take_linear_work(rules):
    def work(size):
        ams, iad = World("ams", "iad", merge_rules=rules)
        ams.write({"discard": {"/s": [*range(size)]}}, seen=[{"region": "sin", "offset": 9}])
        return lines_run(iad.receive, ams)

    small, large = map(work, SIZES)

    assert large < GROWTH_MAX * small


def test_a_read_does_not_visit_removed_fields_again():
    def work(size):
        regions = churned(size)
        regions.read()
        regions.produce([{"patch": {"/map/m1": 2}}])
        return lines_run(regions.read)

    small, large = map(work, SIZES)

    assert large <= small
