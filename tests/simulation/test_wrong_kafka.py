"""A node whose `kafka.bootstrap` leads to an empty cluster is not ready. No other is held up."""

import asyncio

import pytest

from dwcp.node.first_link import ANSWER_S, FirstLink
from tests.harness.simulated.nodes.kafka import empty_kafka
from tests.harness.simulated.nodes.world import LEAN, Region, Timers, World
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON

STATELESS = {"state": {"enabled": False, "replicated": False}, "mirror": ON}
RESIDENCY = {"residency": {"key_spaces": {"patients": []}}}
REDIALS_S = 12


def new_world(names=("east", "west"), **options):
    settings = LEAN | {"state": {"partition_count": 2}}
    return World(names, settings=settings, rare=Timers.BESIDE_STATE, **options)


async def move_to_empty_kafka(region):
    """Return the right one."""
    await region.stop()
    right, region.kafka = region.kafka, empty_kafka()
    return right


async def link(world, *names):
    await world.start(*names)
    await pause_s(3)


async def stays(node, *, is_ready, seconds=REDIALS_S):
    for _ in range(seconds * 50):
        assert node.is_ready == is_ready
        await asyncio.sleep(0.02)
    for path in ("/ready", "/ready?sources=true"):
        assert await node.get(path) == (200 if is_ready else 503, {"is_ready": is_ready})


def is_refused(node):
    return any("region_log" in row["error"] for row in node.module("links").status()["links_out"])


async def stranger_knowing_another_west(world):
    """Let south link with a west on another Kafka, which then ends."""
    west, south = world["west"], world["south"]
    own, peers = west.kafka, west.peers
    west.kafka, west.peers = empty_kafka(), ["south"]
    await link(world, "west", "south")
    await asyncio.gather(west.stop(), south.stop())
    west.kafka, west.peers = own, peers


@pytest.mark.long_except("plain")
@pytest.mark.parametrize("case", ["plain", "far", "slow Kafka", "residency"])
async def test_it_is_never_ready_until_it_has_the_right_kafka(case):
    options = {"delay_ms": 300} if case == "far" else {}
    async with new_world(**options) as world:
        east, west = world
        if case == "residency":  # east then opens a session to it, and sends its directory
            east.configure(**RESIDENCY)
        await link(world)
        right = await move_to_empty_kafka(west)
        if case == "slow Kafka":  # east takes it for a region without state until it has loaded
            west.kafka.delay_s = lambda: 0.1
        for _ in range(2):
            await stays(west.launch(), is_ready=False, seconds=40 if case == "slow Kafka" else 12)
            status = await west.node.read("/status")
            (problem,) = (row for row in status["problems"] if row["kind"] == "not_ready")
            assert (status["is_ready"], problem["severity"]) == (False, "failed")
            assert "another Kafka" in problem["cause"]
            assert "kafka.bootstrap" in problem["remedy"]
            await west.stop()
        assert east.node.is_ready

        west.kafka = right
        await stays(await west.launch().ready(), is_ready=True, seconds=1)


@pytest.mark.long
async def test_the_refusal_holds_while_the_peer_restarts():
    async with new_world() as world:
        east, west = world
        await link(world)
        await move_to_empty_kafka(west)
        await stays(west.launch(), is_ready=False)
        await east.stop()
        await stays(west.node, is_ready=False)
        east.kafka.delay_s = lambda: 0.2  # until it has loaded, it cannot compare logs
        east.launch()
        await stays(west.node, is_ready=False, seconds=60)
        assert is_refused(west.node)


@pytest.mark.long
@pytest.mark.parametrize("east_settings", [{}, RESIDENCY], ids=["plain", "residency"])
async def test_the_peers_own_calls_do_not_vouch_for_it(east_settings):
    async with new_world() as world:
        east, west = world
        east.configure(**east_settings)
        await link(world)
        await move_to_empty_kafka(west)
        west.kafka.delay_s = lambda: 0.02
        east.listed = [f"{east.subnet}.9:7400"]
        await west.start()
        await pause_s(REDIALS_S)
        await west.stop()
        east.listed = []
        await stays(west.launch(), is_ready=False)


@pytest.mark.long
async def test_a_peer_that_never_knew_the_region_does_not_outvote_one_that_did():
    async with new_world(["east", "west", "south"]) as world:
        west = world["west"]
        await link(world, "east", "west")
        await move_to_empty_kafka(west)
        world["south"].peers = ["west"]
        await world.start("south")
        for _ in range(2):
            await stays(west.launch(), is_ready=False)
            assert "south" in west.node.membership.callers
            await west.stop()


@pytest.mark.long
async def test_a_sibling_without_state_does_not_vouch_for_it():
    async with new_world(node_count=2) as world:
        _, west = world
        await link(world)
        await move_to_empty_kafka(west)
        await west.launch(state={"enabled": False}, mirror=ON).ready()
        await pause_s(3)

        await stays(west.launch(), is_ready=False)


@pytest.mark.long_except("absent-0.1")
@pytest.mark.parametrize(("peer", "most_s"), [("absent", 0.1), ("silent", ANSWER_S + 0.1)])
async def test_a_new_region_waits_for_no_peer(peer, most_s):
    async with new_world() as world:
        west = world["west"]
        if peer == "silent":
            world.cut("east", "west")
        node = west.launch()
        await world.until(lambda: node.product and node.manager.has_served, 30, "partitions")
        await world.until(lambda: node.is_ready, most_s, "readiness")
        await stays(node, is_ready=True)


@pytest.mark.long
async def test_a_late_refusal_ends_readiness():
    async with new_world() as world:
        west = world["west"]
        await link(world)
        await move_to_empty_kafka(west)
        world.cut("east", "west")
        await west.start()
        world.heal()
        await world.until(lambda: not west.node.is_ready, REDIALS_S, "refusal")
        await stays(west.node, is_ready=False)


@pytest.mark.long_except("linked")
@pytest.mark.parametrize("past", ["linked", "only dialled", "stateless peer", "0.7.0", "0.6.0"])
async def test_no_peer_makes_an_established_region_unready(monkeypatch, past):
    async def nothing(*_):
        pass

    async with new_world(["east", "west", "south"], edges=[("east", "west")]) as world:
        east, west, south = world
        south.peers = ["west"]
        await stranger_knowing_another_west(world)
        if past == "only dialled":
            east.listed = [f"{east.subnet}.9:7400"]
        if past == "stateless peer":
            east.configure(**STATELESS)
        with monkeypatch.context() as release:
            if past.startswith("0."):
                release.setattr(FirstLink, "load", nothing)
            if past == "0.6.0":
                release.setattr(
                    "streams.state.gossip.peer_kafkas.PeerKafkas.store_dialled", nothing
                )
            await link(world, "east", "west")
            await pause_s(REDIALS_S)
            await asyncio.gather(east.stop(), west.stop())
        await south.start()
        west.peers.append("south")
        await stays(await west.launch().ready(), is_ready=True)
        assert is_refused(west.node)


@pytest.mark.long
async def test_a_new_region_that_refuses_a_peers_copy_stays_ready():
    async with new_world() as world:
        east, west = world
        copy = world.regions["copy"] = Region(world, "west", 1, empty_kafka().cluster)
        copy.peers = ["east"]
        for region in (west, copy):
            region.configure(state={"enabled": False})
        west.listed = [*west.link_addresses, *copy.link_addresses]
        east.listed = [f"{east.subnet}.9:7400"]
        await asyncio.gather(west.start(), copy.start())
        east.kafka.delay_s = lambda: 0.1  # it refuses one of them before it has loaded
        await stays(await east.launch().ready(), is_ready=True)
        assert is_refused(east.node)


@pytest.mark.long
async def test_a_mirror_is_not_ready_beside_its_sibling_but_may_be_rebuilt():
    async with new_world() as world:
        east, west = world
        east.configure(mirror=ON)
        west.configure(**STATELESS, group={"id": "dwcp-west-from-east"})
        await link(world)
        moved = world.regions["moved"] = Region(world, "west", 1, empty_kafka().cluster)
        moved.peers, moved.settings = ["east"], west.settings
        await stays(moved.launch(node="west-1"), is_ready=False)

        await asyncio.gather(west.stop(), moved.stop())
        west.kafka = moved.kafka
        node = west.launch()
        await world.until(lambda: node.is_ready, REDIALS_S, "readiness")
        await stays(node, is_ready=True)
        assert not is_refused(node)
