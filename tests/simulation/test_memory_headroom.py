"""A node warns while it could not take its part of a lost sibling, and no longer."""

import pytest

from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.virtual_time import OWNER
from tests.harness.waiting import pause_s

ENTITY_COUNT = 240
BASE_MIB = 100
MEASURED_S = 6


@pytest.fixture
async def east(monkeypatch):
    """Each entity takes 2 MiB, and a process never shrinks."""
    most_entities = {}

    def memory_json(budget_mib):
        node = OWNER.get()
        count = sum(1 for _ in node.manager.view.store.entities())
        most_entities[node] = max(count, most_entities.get(node, 0))
        used_bytes = (BASE_MIB + 2 * most_entities[node]) << 20
        return {
            "used_bytes": used_bytes,
            "budget_bytes": budget_mib << 20,
            "source": "",
            "error": "",
        }

    settings = LEAN | {"state": {"partition_count": 6}, "memory": {"budget_mib": 600}}
    async with World(["east"], settings=settings, rare=Timers.ALL) as world:
        with monkeypatch.context() as patch:
            patch.setattr("dwcp.node.region_node.memory_json", memory_json)
            yield world["east"]


async def fill(region, count=ENTITY_COUNT):
    async with region.client() as dwcp:
        for number in range(count):
            await dwcp.put(f"vm-{number}", {"power": "on"}, type="vm")


async def verdicts(region):
    await region.settled()
    await pause_s(MEASURED_S)
    statuses = [await node.read("/status") for node in region.nodes]
    return [(status["health"], *(row["kind"] for row in status["problems"])) for status in statuses]


async def test_the_warning_begins_with_growth_and_ends_with_a_third_node(east):
    await east.start()  # for a while it holds all partitions, which are still empty
    east.launch()
    assert await verdicts(east) == [("ok",)] * 2
    await fill(east)
    assert await verdicts(east) == [("ok", "memory_tight")] * 2

    east.launch(state={"enabled": False})
    assert await verdicts(east) == [("ok", "memory_tight")] * 2 + [("ok",)]
    east.launch()
    assert await verdicts(east) == [("ok",)] * 4


async def test_deleted_entities_are_counted_and_named(east):
    await east.start()
    east.launch()
    await east.settled()
    await fill(east)
    async with east.client() as dwcp:
        await dwcp.write([{"entity": f"vm-{n}", "document": None} for n in range(230)])
    assert await verdicts(east) == [("ok", "memory_tight")] * 2

    statuses = [await node.read("/status") for node in east.nodes]
    assert [sum(one[key] for one in statuses) for key in ("entities", "tombstones")] == [10, 230]
    for status in statuses:
        count, total = status["tombstones"], status["tombstones"] + status["entities"]
        assert f"{count} of its {total} entities are deleted" in status["problems"][0]["cause"]


@pytest.mark.long
async def test_a_node_that_has_given_partitions_away_only_needs_its_restart(east):
    await east.start()
    await fill(east)
    await pause_s(MEASURED_S)  # nobody asks for its status
    east.launch()
    east.launch()
    assert await verdicts(east) == [("degraded", "memory_high"), ("ok",), ("ok",)]

    await east.node.stop()
    east.launch()
    assert await verdicts(east) == [("ok",)] * 3


async def test_a_warm_up_is_not_multiplied_by_a_sudden_load(east, monkeypatch):
    east.launch()
    await east.launch().ready()
    await fill(east, 6)
    monkeypatch.setitem(globals(), "BASE_MIB", BASE_MIB + 60)
    await verdicts(east)

    await fill(east, 60)

    assert [(await node.read("/status"))["problems"] for node in east.nodes] == [[], []]
