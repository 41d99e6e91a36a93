"""A staging node runs with the file of the region west, on a Kafka of its own."""

import asyncio

import pytest

from connectors.log import NewRecord, TopicSpec
from streams import topics
from tests.harness.simulated.nodes.node import READY_S
from tests.harness.simulated.nodes.world import LEAN, Region, Timers, World
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON
from transport.session import outbound

STATELESS = {"state": {"enabled": False, "replicated": False}}
REDIALS_S = 20


def new_world():
    settings = LEAN | {"state": {"partition_count": 2}, "mirror": ON}
    return World(["east", "west"], settings=settings, rare=Timers.BESIDE_STATE)


def other_west(world, **settings):
    """Return a region with west's file, other hosts and an empty Kafka."""
    copy = world.regions["copy"] = Region(world, "west", 1, None)
    copy.peers, copy.settings = ["east"], world["west"].settings
    copy.configure(**settings)
    for name in ("orders", "x", "y"):  # in memory, a topic's id is its rank
        copy.cluster.create(TopicSpec(name, 1))
    copy.cluster.append("orders", 0, NewRecord(b"", b"staging"))
    return copy


async def mirroring(world):
    east, west = world["east"], world["west"]
    west.cluster.create(TopicSpec("orders", 1))
    west.cluster.append("orders", 0, NewRecord(b"", b"real"))
    await world.start("east", "west")
    async with east.client() as dwcp:
        await dwcp.copy("orders", "west")
    await pause_s(15)


def links(region, direction="links_in"):
    rows = (row for node in region.nodes for row in node.module("links").status()[direction])
    return [(row["node"], row["state"], row["sessions"]) for row in rows]


def what_east_knows(world):
    east = world["east"]
    return {
        "links": links(east) + links(east, "links_out"),
        "directory": [node.membership.directory.updates.get("west") for node in east.nodes],
        "stored": [east.cluster.offsets(topic) for topic in (topics.SETTINGS, "west.orders")],
        "problems": [node.product.verdict()["problems"] for node in east.nodes],
    }


async def joined(copy):
    """Wait until its node holds its work. A peer's refusal keeps it from being ready."""
    node = copy.node if copy.nodes else copy.launch()

    def has_joined():
        return node in copy.group.nodes and node.product._is_assigned and node.manager.is_ready

    await copy.world.until(has_joined, READY_S, f"start of {node}")


async def is_refused(copy):
    (link,) = (await copy.node.read("/status"))["links_out"]
    return link["state"] == "refused" and "region_log" in link["error"]


@pytest.mark.long_except("state-west-0", "state-staging")
@pytest.mark.parametrize("name", ["west-0", "staging"])
@pytest.mark.parametrize("layout", ["state", "stateless west", "stateless east"])
async def test_it_is_refused_and_changes_nothing(layout, name):
    async with new_world() as world:
        if layout.startswith("stateless"):
            world[layout.split()[1]].configure(**STATELESS)
        await mirroring(world)
        before = what_east_knows(world)
        copy = other_west(world, node=name, residency={"key_spaces": {"patients": []}})
        copy.launch().on_call = lambda _: pause_s(0.1)  # it dials before it holds a partition
        await joined(copy)
        await pause_s(REDIALS_S)
        assert what_east_knows(world) == before
        assert await is_refused(copy)
        assert not copy.node.is_ready


@pytest.mark.long
@pytest.mark.parametrize("west_settings", [{}, STATELESS], ids=["state", "stateless"])
async def test_it_gets_no_turn_while_both_regions_restart(west_settings):
    async with new_world() as world:
        east, west = world
        west.configure(**west_settings)
        await mirroring(world)
        entry = east.node.membership.directory.updates["west"]
        await asyncio.gather(east.stop(), west.stop())
        copy = other_west(world, node="staging", residency={"key_spaces": {"patients": []}})
        await copy.start()
        await east.start()
        await pause_s(REDIALS_S)
        assert (links(east), east.node.membership.directory.updates["west"]) == ([], entry)
        assert await is_refused(copy)

        west.cluster.append("orders", 0, NewRecord(b"", b"later"))
        await west.start()
        await pause_s(15)
        assert [row["state"] for row in (await east.node.read("/mirror"))["topics"]] == ["up"]


@pytest.mark.long_except("west-0-west")
@pytest.mark.parametrize("stateless", ["", "east", "west"])
@pytest.mark.parametrize("name", ["west-0", "staging"])
async def test_it_gives_way_if_it_came_before_the_region(stateless, name):
    async with new_world() as world:
        east, west = world
        if stateless:
            world[stateless].configure(**STATELESS)
        copy = other_west(world, node=name, **STATELESS)
        await asyncio.gather(east.start(), copy.start())
        await world.until(lambda: links(east), REDIALS_S, "link from the copy")

        await west.start()
        await pause_s(2 * REDIALS_S)

        assert [links(region, "links_out")[0][1] for region in (east, west)] == ["up", "up"]
        assert await is_refused(copy)


@pytest.mark.long
async def test_a_region_that_is_not_dialled_keeps_its_session():
    async with new_world() as world:
        east, west = world
        west.configure(**STATELESS)
        west.listed = [f"{west.subnet}.9:7400"]
        await mirroring(world)
        before = links(east)
        copy = other_west(world)
        await joined(copy)
        await pause_s(REDIALS_S)
        assert links(east) == before
        assert await is_refused(copy)


@pytest.mark.long
@pytest.mark.parametrize("west_settings", [{}, STATELESS], ids=["state", "stateless"])
async def test_a_copy_among_the_listed_addresses_gets_no_session(west_settings):
    async with new_world() as world:
        east, west = world
        west.configure(**west_settings)
        west.listed = [*west.link_addresses, "127.0.3.1:7400"]
        await mirroring(world)
        await joined(other_west(world, node="staging"))
        await pause_s(REDIALS_S)
        assert [state for _, state, _ in links(east, "links_out")] == ["up", "refused"]


@pytest.mark.long
async def test_a_copy_of_another_protocol_leaves_the_status_alone(monkeypatch):
    async with new_world() as world:
        await mirroring(world)
        before = what_east_knows(world)
        monkeypatch.setattr(outbound, "LOWEST_LEVEL", 9)
        await other_west(world).start()
        await pause_s(5)
        assert what_east_knows(world) == before


@pytest.mark.long
@pytest.mark.parametrize("former_settings", [{}, STATELESS], ids=["state", "stateless"])
async def test_a_region_may_be_rebuilt_without_state(former_settings):
    async with new_world() as world:
        east, west = world
        west.configure(**former_settings)
        await mirroring(world)
        await west.stop()
        west.configure(**STATELESS)
        west.kafka = other_west(world).kafka
        await west.start()
        await world.until(lambda: links(east)[0][1] == "up", 8, "link from the new cluster")


@pytest.mark.long
async def test_a_restarted_node_replaces_its_dead_session():
    async with new_world() as world:
        east, west = world
        east.configure(link={"silence_ms": 60_000})
        await mirroring(world)
        ((_, _, count),) = links(east)
        west.node.unplug()
        west.node.pause()
        west.group.expel(west.node)
        await west.launch(node="west-0").ready()
        await world.until(lambda: links(east)[0][2] > count, 1, "new session")
