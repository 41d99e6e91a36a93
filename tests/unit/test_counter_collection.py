"""When a region drops its adds to a counter that another region has replaced."""

import pytest

from schemas.state_records import MARK
from tests.harness.reviewed_regions import DAY_MS, ENTITY, World

COUNTED = {"power": "on", "stats": {"starts": 7}}
REPLACING = [
    {"patch": {"/stats/starts": 0}},
    {"patch": {"/stats": {}}},
    {"remove": ["/stats/starts"]},
    {"document": {"stats": {"starts": 1}}},
    {"document": None},
]


def counted_in_ams():
    world = World("ams", "iad", "sin")
    world.regions["ams"].write({"document": {"power": "on"}})
    world.regions["ams"].write({"add": {"/stats/starts": 7}})
    world.sync()
    return world


def collect_everywhere(world):
    for _ in range(2):  # the amendments of the first round empty what the second drops
        for region in world:
            region.collect()
        world.sync()


def regions_with_counter(world):
    entities = {region.name: region.state.entities.get(ENTITY) for region in world}
    return [name for name, e in entities.items() if e and ("/stats/starts", "sum") in e.fields]


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("change", REPLACING, ids=str)
def test_a_region_keeps_an_old_counter_until_it_has_the_replacing_write(change, is_restarted):
    ams, iad, sin = world = counted_in_ams()
    world.wait(days=15)
    iad.write(change)
    iad.settle()
    ams.receive(iad)
    if is_restarted:
        ams.restart()

    ams.collect()
    ams.settle()
    sin.receive(ams)

    assert sin.read() == COUNTED
    assert world.sync() == iad.read() != COUNTED


@pytest.mark.parametrize("change", REPLACING, ids=str)
def test_a_replaced_counter_is_dropped_once_all_regions_have_the_write(change):
    _, iad, _ = world = counted_in_ams()
    iad.write(change)
    world.sync()

    collect_everywhere(world)

    assert regions_with_counter(world) == []


def test_a_neighbour_that_no_longer_gets_the_writers_log_is_awaited_for_two_weeks():
    ams, iad, sin = world = counted_in_ams()
    iad.write({"patch": {"/stats/starts": 0}})
    iad.settle()
    world.now_ms += 15 * DAY_MS
    for region in world:
        region.append(MARK)
        ams.receive(region)

    ams.collect()
    ams.settle()
    ams.collect()

    assert regions_with_counter(world) == [iad.name, sin.name]
