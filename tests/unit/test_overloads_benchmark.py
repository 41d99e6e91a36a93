"""`make bench-overloads` notices a wrong result, and judges its aims by medians."""

import pytest

from benchmarks.overloads.__main__ import summary
from benchmarks.overloads.overloads import BURST, GOOD
from benchmarks.overloads.site import Model

WRITTEN = [("a", {"n": 1}), ("b", {"n": 2})]


@pytest.mark.parametrize(
    ("shown", "wrong_count"),
    [
        ([*WRITTEN, ("stock/row", {}), ("dwcp.table.stock/east/partitions", {})], 0),
        (WRITTEN[:1], 1),
        ([WRITTEN[0], ("b", {"n": 3})], 1),
        ([*WRITTEN, ("c", {})], 1),
        ([*WRITTEN, WRITTEN[0]], 1),
    ],
)
def test_an_entity_that_is_missing_different_invented_or_repeated_is_wrong(shown, wrong_count):
    model = Model()
    for entity, document in WRITTEN:
        model.put(entity, document)

    assert model.wrong_count(shown) == wrong_count


def test_the_dearest_bad_record_and_the_median_of_lost_leases_are_judged():
    def run(lost_count):
        costs = {GOOD: 100, "cheap": 150, "dear": 250, BURST: 900}
        phases = {name: {"record_cpu_us": cost} for name, cost in costs.items()}
        phases[BURST]["leases_lost"] = lost_count
        return {"phases": phases}

    aims = summary([run(0), run(4), run(0)])["aims"]

    assert [(aim["measured"], aim["is_met"]) for aim in aims] == [(2.5, False), (0, True)]
