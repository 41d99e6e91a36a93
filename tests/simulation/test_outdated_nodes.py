"""Nodes of a release before 0.7.0 are refused, as peers and as siblings."""

from schemas.errors import OutdatedSiblingError
from tests.harness.simulated.topology import federate, simulated

NEW_IN_0_7 = {"mirror-origins", "move-skips", "refills"}


def causes(region):
    return [problem["cause"] for problem in region.node.status()["problems"]]


@simulated
async def test_a_refused_peer_is_waited_for_and_gets_everything_after_its_upgrade():
    world = await federate(["ab"])
    a, b = world
    await world.start("a")
    b.launch().lacking = NEW_IN_0_7

    await world.sleep(10)
    await world.write_everywhere()
    await world.sleep(10)

    for region in world:
        assert any("upgrade all nodes of b to 0.8.0 first" in cause for cause in causes(region))
    assert a.entities().isdisjoint(b.entities())
    assert a.node.membership.standings == {"b": "active"}  # so tombstones and bounded reads wait
    b.kill()
    await world.start("b")
    await world.converge()


@simulated
async def test_a_refused_peer_that_is_lost_counts_as_silent():
    world = await federate(["ab"])
    a, b = world
    await world.start("a")
    b.launch().lacking = NEW_IN_0_7
    await world.sleep(60)
    assert [link["state"] for link in a.node.status()["links_in"]] == ["refused"]
    assert not a.node.module("links").silences()

    b.kill()
    await world.sleep(90)

    assert [silence.region for silence in a.node.module("links").silences()] == ["b"]
    assert "0.8.0 first" not in str(causes(a))
    assert [link["state"] for link in a.node.status()["links_in"]] == ["down"]


async def joined_by_an_outdated_member():
    """Return a region and its node. The simulated old node would itself refuse to stay."""
    world = await federate(["ab"])
    region = world["a"]
    region.configure(mirror={"enabled": True})
    await world.start()
    await region.settled()
    node = region.node
    assert node.mirror.slots
    outdated = region.launch(group={"session_timeout_s": 60})
    outdated.lacking = {"reroutes"}
    await world.until(lambda: "node.outdated_sibling" in str(world.events), 10, "the warning")
    return world, node, outdated


@simulated
async def test_a_node_gives_up_the_mirror_beside_an_outdated_sibling_and_then_exits():
    world, node, _ = await joined_by_an_outdated_member()
    assert not node.mirror.slots

    node.may_fail = True
    await world.until(lambda: node.error, 30, "the exit")

    assert isinstance(node.error, OutdatedSiblingError)
    assert "(a-0, a-1) runs a release before 0.8.0" in str(node.error)


@simulated
async def test_it_stays_if_that_member_is_only_waiting_to_expire():
    world, node, outdated = await joined_by_an_outdated_member()

    await outdated.stop()
    await world.sleep(30)

    assert node.is_ready
    assert node.mirror.slots
