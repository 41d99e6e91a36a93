"""A change that loses by its timestamp is counted once, where the newer write was first."""

import time

import pytest
from prometheus_client.parser import text_string_to_metric_families

from connectors.log import NewRecord
from schemas.clocks import pack_stamp
from schemas.field_writes import add_to_field, set_field
from streams import topics
from tests.harness.events import event, put
from tests.harness.events import patch as avro_patch
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s

PUT = {"document": {"cpu": {"count": 1}}}
DELETE = {"document": None}
PATCH = {"patch": {"/cpu/count": 2}}
PATCH_ABOVE = {"patch": {"/cpu": {"count": 3}}}
PATCH_BESIDE = {"patch": {"/power": "on"}}
ADD = {"add": {"/boots": 1}}

RACES = {
    # east's write, west's later one, and whether the first counts in west
    "put, put": (PUT, PUT, True),
    "put, delete": (PUT, DELETE, True),
    "delete, put": (DELETE, PUT, True),
    "patch, put": (PATCH, PUT, True),
    "patch, delete": (PATCH, DELETE, True),
    "patch, patch": (PATCH, PATCH, True),
    "remove, patch": ({"remove": ["/cpu/count"]}, PATCH, True),
    "patch, patch above": (PATCH, PATCH_ABOVE, True),
    "one of two fields": ({"patch": {"/cpu/count": 5, "/host": "h1"}}, PATCH, True),
    "both of two fields": ({"patch": {"/cpu/count": 5, "/host": "h1"}}, PUT, True),
    "put with a lifetime, put": (PUT | {"ttl_s": 600}, PUT, True),
    "patch, patch beside": (PATCH, PATCH_BESIDE, False),
    "patch above, patch": (PATCH_ABOVE, PATCH, False),
    "put, patch": (PUT, PATCH, False),
    "add, put": (ADD, PUT, False),
    "add, add": (ADD, ADD, False),
}


@pytest.fixture
async def world():
    settings = LEAN | {"state": {"partition_count": 1}}
    async with World(["east", "west"], settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        await pause_s(2)
        yield world


async def write(region, entity, change):
    status, answer = await region.node.post("/state", {"entity": entity, **change})
    assert status == 200, answer


async def superseded(region):
    """Return the metric's counts above 0, by origin."""
    async with region.world.http.get(f"{region.node.url}/metrics") as response:
        families = text_string_to_metric_families(await response.text())
    (family,) = (family for family in families if family.name == "dwcp_changes_superseded")
    return {sample.labels["origin"]: sample.value for sample in family.samples if sample.value}


async def race(world, entity, earlier, later):
    east, west = world
    await write(east, entity, {"document": {"cpu": {"count": 0}}})
    await pause_s(0.5)
    world.cut("east", "west")
    await write(east, entity, earlier)
    await pause_s(0.05)
    await write(west, entity, later)
    world.heal()
    await pause_s(2)


def produce(region, change, stamp):
    stamped = change | {"origin_region": region.name, "hybrid_timestamp": stamp}
    region.cluster.append(topics.STATE, 0, NewRecord(None, event(stamped)))


async def test_a_change_counts_where_a_newer_write_hides_one_of_its_values(world):
    east, west = world
    count = 0
    for number, (name, (earlier, later, is_counted)) in enumerate(RACES.items()):
        await race(world, f"vm-{number}", earlier, later)

        count += is_counted
        assert await superseded(west) == {"east": count}, name
    assert await superseded(east) == {}


async def test_an_older_event_counts_in_every_region(world):
    east, _ = world
    for age_s in (10, 20, 5):
        moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - age_s))
        await write(east, "vm", {"document": {"age_s": age_s}, "event_time": moment})
    await pause_s(1)

    assert [await superseded(region) for region in world] == [{"east": 1}] * 2


@pytest.mark.parametrize("change", [put("vm", '{"n":2}'), avro_patch("vm", set_field("/n", 2))])
async def test_a_slow_clock_s_change_does_not_count_because_its_amendment_lets_it_win(
    world, change
):
    east, _ = world
    now_ms = time.time_ns() // 1_000_000
    produce(east, put("vm", '{"n":1}'), pack_stamp(now_ms))
    produce(east, change, pack_stamp(now_ms - 100))
    produce(east, avro_patch("vm", add_to_field("/boots", 1)), pack_stamp(now_ms - 100))
    await pause_s(1)

    for region in world:
        document = (await region.node.read("/state/vm"))["document"]
        assert document == {"n": 2, "boots": 1}
        assert await superseded(region) == {}


async def test_neither_a_duplicate_nor_a_replay_counts_again(world):
    _, west = world
    await race(world, "vm", PUT, PUT)
    for copy in west.cluster.read_uncommitted((topics.REPLICA, 0)):
        again = NewRecord(copy.key, copy.value, copy.headers, copy.record_time_ms)
        west.cluster.append(topics.REPLICA, 0, again)
    await pause_s(1)

    assert (await west.node.read("/status"))["duplicates"]["east"] >= 2
    assert await superseded(west) == {"east": 1}

    west.kill()
    west.cluster.recreate(topics.SNAPSHOTS)  # so that it replays all
    await west.start()
    await pause_s(1)

    assert (await west.node.read("/status"))["restored"]["records_replayed"] >= 3
    assert await superseded(west) == {}
    await pause_s(10)  # for the link
    await race(world, "other", PUT, PUT)
    assert await superseded(west) == {"east": 1}
