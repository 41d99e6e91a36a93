"""Scenarios share outages, and no other step runs during one."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.soak.mirror_faults.outages import Outages


@pytest.mark.parametrize("jobs", [1, 4, 40])
def test_only_those_who_asked_for_an_outage_see_it(jobs):
    changes = []
    outages = Outages(partial(changes.append, "down"), partial(changes.append, "up"))

    def scenario(number):
        began = 0
        for step in range(20):
            outages.between_steps()
            if step == number % 50:
                with outages.shared() as is_first:
                    began += is_first
                    assert changes[-1] == "down"
            assert changes[-1:] != ["down"]
        return began

    with ThreadPoolExecutor(jobs) as pool:
        count = sum(pool.map(outages.run, [partial(scenario, number) for number in range(200)]))
    assert count
    assert changes == ["down", "up"] * count


def test_an_outage_that_cannot_begin_fails_its_scenario_and_is_ended():
    ended = []
    outages = Outages(lambda: 1 / 0, lambda: ended.append(True))

    def scenario():
        with outages.shared():
            pass

    with pytest.raises(AssertionError, match="division by zero"):
        outages.run(scenario)
    assert ended
