"""Where regions' rules differ, a change that a region may hold arrives, or health says why not."""

import pytest

from streams.state.gossip.directory import Directory
from tests.harness.simulated.topology import federate, simulated

MESH = ["ab", "ac", "bc"]


async def ruled(edges, names="abc", **rules):
    world = await federate(edges, partition_count=1)
    for name, key_spaces in rules.items():
        world[name].configure(residency={"key_spaces": key_spaces})
    await world.start(*names)
    await world.sleep(4)
    return world


async def restart(region, **sections):
    await region.stop()
    region.configure(**sections)
    await region.start()


def incomplete(region):
    problems = region.node.status()["problems"]
    return " ".join(row["cause"] for row in problems if row["kind"] == "state_incomplete")


@pytest.mark.parametrize("origin_rules", [{"cards": []}, {"patients": ["c"]}])
@simulated
async def test_a_stricter_forwarder_stops_at_a_change_that_the_origin_s_link_can_bring(
    origin_rules,
):
    world = await ruled(MESH, a=origin_rules, b={"patients": []})
    c = world["c"]
    world.cut("a", "c")
    await world.write("a", 1, "cards")
    public = await world.write("a")
    await world.until(lambda: public <= c.entities(), 15, "forwarding")
    restricted = await world.write("a", 1, "patients")
    await world.sleep(3)
    assert "residency.key_spaces" in c.origin("a")["reason"]

    world.heal()
    await world.until(lambda: restricted <= c.entities(), 20, "the restricted change")
    assert not incomplete(c)


@simulated
async def test_a_stricter_forwarder_that_is_the_only_way_passes_the_rest_with_a_warning():
    world = await ruled(["ab", "bc"], b={"patients": []})
    assert not incomplete(world["c"])
    await world.write("a", 1, "patients")
    public = await world.write("a")
    await world.sleep(3)

    assert world["c"].entities() == public
    assert "changes of a to patients" in incomplete(world["c"])


@simulated
async def test_what_an_older_forwarder_drops_is_reported(monkeypatch):
    monkeypatch.setattr(Directory, "has_path", lambda *_: False)
    world = await ruled(MESH, b={"patients": []})
    world.cut("a", "c")
    await world.write("a", 1, "patients")
    await world.sleep(10)

    assert "changes of a to patients" in incomplete(world["c"])


@simulated
async def test_a_region_that_a_rule_names_too_late_says_so_and_so_does_one_behind_it():
    world = await ruled(["ab", "bc"], "ab", a={"patients": []})
    a, b, c = world
    await world.write("a", 1, "patients")
    await world.sleep(1)
    assert not incomplete(b)

    await restart(a, residency={"key_spaces": {"patients": ["b", "c"]}})
    await restart(b)
    await world.sleep(3)
    await c.start()
    await world.sleep(5)

    assert "changes of a to patients" in incomplete(b)
    assert "changes of a to patients" in incomplete(c)
