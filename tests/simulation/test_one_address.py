"""East lists one address of west, a node's or a balancer's, and reaches all of its nodes."""

import time
from collections import Counter

import pytest

from schemas.partitioning import partition_of
from streams.federation.peers import Peer
from streams.links.io.capacities import ProbeLimits
from streams.links.reach import Direction, Gap
from tests.harness.simulated.nodes.balancer import Balancer, OwnAddresses, Policy
from tests.harness.simulated.nodes.world import LEAN, LINK_PORT, Timers, World
from tests.harness.waiting import pause_s

PARTITION_COUNT = 3
IDS = {partition_of(id_, PARTITION_COUNT): id_ for id_ in "abcdefghijkl"}
SETTINGS = LEAN | {
    "state": {"partition_count": PARTITION_COUNT},
    "link": {"listen": f"0.0.0.0:{LINK_PORT}"},
}


@pytest.fixture
async def world():
    async with World(["east", "west"], settings=SETTINGS, rare=Timers.ALL) as world:
        world["west"].listed = world["west"].link_addresses
        world["west"].node_count = 2
        yield world


def unreached(node, direction=Direction.OUT):
    return [row for row in node.module("links").reporter.unreached() if row.direction is direction]


def links_of(node):
    return [sender.status for sender in node.module("links").senders.senders]


def sessions_of(node):
    return node.module("links").senders.links["west"].sessions


async def assert_all_arrives(world, within_s=15):
    east, west = world

    def is_linked(node):
        serving = [session for session in sessions_of(node) if session.keeper.serving_paths]
        return len(serving) == len(west.nodes) and not unreached(node)

    await world.until(lambda: all(map(is_linked, east.nodes)), within_s, "link to each node")
    document = {"at_s": time.monotonic()}
    changes = [{"entity": id_, "document": document} for id_ in IDS.values()]
    await east.node.post("/state", {"changes": changes})
    await pause_s(2)
    documents = [line["document"] for line in await west.node.lines("/state")]
    assert documents == [document] * PARTITION_COUNT
    assert not any(unreached(node, Direction.IN) for node in west.nodes)


async def series_of(node, prefix):
    async with node.region.world.http.get(f"{node.url}/metrics") as response:
        lines = (await response.text()).splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line.startswith(prefix))
    return {name: float(value) for name, value in pairs}


async def resize(region, node_count):
    region.node_count = node_count
    for node in region.nodes[node_count:]:
        await node.stop()
    await region.start()


@pytest.mark.long
async def test_siblings_come_and_go_and_outlive_the_listed_node(world):
    east, west = world
    await world.start()
    await assert_all_arrives(world)

    west.node.unplug()
    west.node.kill()
    west.launch(2)
    await west.settled()
    await assert_all_arrives(world)

    await east.stop()
    await east.start()
    await assert_all_arrives(world)

    await resize(west, 1)
    await assert_all_arrives(world)
    assert [link.node for link in links_of(east.node) if link.is_learned] == ["west-1"]


@pytest.mark.long_except("Policy.RANDOM-OwnAddresses.THEMSELVES")
@pytest.mark.parametrize(
    ("policy", "own"),
    [
        (Policy.ROUND_ROBIN, OwnAddresses.SILENT),
        (Policy.LEAST_CONNECTIONS, OwnAddresses.SILENT),
        (Policy.RANDOM, OwnAddresses.THEMSELVES),
        (Policy.SOURCE_HASH, OwnAddresses.REACHABLE),
    ],
)
async def test_a_region_scales_behind_a_balancer_and_dialling_ends(world, policy, own):
    east, west = world
    east.node_count, west.node_count = 2, 1
    balancer = Balancer(west, policy, own)
    balancer.other_connections = {1: 20}
    await world.start()

    await resize(west, 4)  # one gets no partition
    await assert_all_arrives(world)
    dial_count = balancer.dial_count
    await pause_s(6)
    assert balancer.dial_count == dial_count
    assert len(await series_of(east.node, "dwcp_link_up{")) == len(links_of(east.node))

    await resize(west, 1)
    await assert_all_arrives(world)
    assert {link.node for link in links_of(east.node)} == {"west-0"}


async def test_a_node_that_the_balancer_lacks_is_named_at_both_ends(world):
    east, west = world
    balancer = Balancer(west, Policy.ROUND_ROBIN)
    balancer.slots = {0}
    await world.start()
    await pause_s(10)

    (sent,), (received,) = unreached(east.node), unreached(west.slots[1], Direction.IN)
    assert (sent.gap, sent.node, received.gap) == (Gap.NODE_UNREACHED, "west-1", Gap.NO_SESSION)
    assert {*sent.partitions} == {*received.partitions} == {*west.slots[1].manager.announced}
    assert "127.0.2.2:7400: did not answer" in sent.error
    assert "127.0.2.200:7400: leads only to other nodes" in sent.error
    (session,) = sessions_of(east.node)

    balancer.slots = {0, 1}
    await assert_all_arrives(world)
    assert not session.ended.is_set()


@pytest.mark.long
async def test_streams_and_probes_find_their_node_beside_a_silent_one(world):
    east, west = world
    west.node_count = 3
    Balancer(west, Policy.ROUND_ROBIN)
    await world.start()
    await assert_all_arrives(world)
    east.node.module("links").capacities.limits = ProbeLimits(16 << 20, 4)

    west.slots[0].unplug()
    await pause_s(25)
    _, probe = await east.node.post("/links/probe", {"peer": "west"})

    assert probe["probe_bytes"], probe
    assert not unreached(east.node)
    assert [bool(session.keeper.serving_paths) for session in sessions_of(east.node)] == [True] * 2


async def test_a_session_whose_streams_cannot_reach_its_node_ends(world):
    east, west = world
    balancer = Balancer(west, Policy.ROUND_ROBIN)
    await world.start()
    await assert_all_arrives(world)
    kept, drained = sorted(sessions_of(east.node), key=lambda session: session.status.node)

    balancer.slots, balancer.own = {0}, OwnAddresses.REACHABLE
    for number in [*drained.keeper.streams.streams]:
        drained.keeper.streams.drop(number, "the balancer closed it")
    await world.until(drained.ended.is_set, 10, "end of the session")

    await assert_all_arrives(world)
    assert not kept.ended.is_set()


async def test_a_dropped_link_lowers_no_counter_and_a_path_keeps_no_old_figures(world):
    east, west = world
    balancer = Balancer(west, Policy.ROUND_ROBIN)
    await world.start()
    await assert_all_arrives(world)
    before = await series_of(east.node, "dwcp_hde_")
    listed, _ = links_of(east.node)
    listed.limited_share = 1.0

    next(node for node in west.nodes if node.config.node == listed.node).kill()
    await world.until(lambda: listed.state == "path", 5, "path to the other node")
    assert (listed.acked, listed.limited_share) == ({}, 0)

    balancer.slots = set()
    west.kill()
    await pause_s(4)
    causes = [problem["cause"] for problem in east.node.product.verdict()["problems"]]
    assert f"west: {listed.error}" in causes

    await east.node.module("links").senders.change("west", Peer(("127.0.2.99:7400",)))
    await world.until(lambda: len(links_of(east.node)) == 1, 5, "end of the learned links")
    after = await series_of(east.node, "dwcp_hde_")
    assert [name for name, count in before.items() if after.get(name, -1) < count] == []


@pytest.mark.long
async def test_one_node_gets_the_whole_rate_limit_and_several_share_it(world):
    east, west = world
    east.configure(link={"pacing_mbit_s": 0.4})
    Balancer(west, Policy.ROUND_ROBIN)
    await world.start()
    await assert_all_arrives(world)

    def sent_bytes():
        return sum(session.keeper.streams.sent_bytes for session in sessions_of(east.node))

    for ids in ([IDS[0]], [*IDS.values()]):
        for id_ in ids * 8:
            change = {"entity": id_, "document": {"noise": world.dice.randbytes(30_000).hex()}}
            await east.node.post("/state", {"changes": [change]})
        await pause_s(1)
        before = sent_bytes()
        await pause_s(2)
        assert (sent_bytes() - before) / 2 == pytest.approx(50_000, rel=0.1)


@pytest.mark.long
async def test_each_sending_node_has_the_rate_limit_and_starves_no_session(world):
    east, west = world
    east.node_count, west.node_count = 2, 3
    east.configure(link={"pacing_mbit_s": 0.4})
    await world.start()
    await assert_all_arrives(world)

    def sent_bytes(node):
        busy = [session for session in sessions_of(node) if session.partitions]
        return Counter({session: session.keeper.streams.sent_bytes for session in busy})

    for id_ in [*IDS.values()] * 10:
        change = {"entity": id_, "document": {"noise": world.dice.randbytes(30_000).hex()}}
        await east.node.post("/state", {"changes": [change]})
    before = {node: sent_bytes(node) for node in east.nodes}
    await pause_s(2)

    grown = [sent_bytes(node) - before[node] for node in east.nodes]
    assert sorted(map(len, grown)) == [1, 2]
    for by_session in grown:
        assert by_session.total() / 2 == pytest.approx(50_000, rel=0.1)
        assert min(by_session.values()) > by_session.total() / 6


@pytest.mark.parametrize("is_balanced", [False, True])
async def test_a_move_goes_to_a_learned_node_only_by_its_name(world, tmp_path, is_balanced):
    east, west = world
    if is_balanced:
        Balancer(west, Policy.ROUND_ROBIN, OwnAddresses.REACHABLE)
    for region, slot in ((east, 0), (west, 0), (west, 1)):
        folder = tmp_path / f"{region}-{slot}"
        folder.mkdir()
        region.launch(slot, move={"folder": folder})
    await world.start()
    await assert_all_arrives(world)

    async def receivers_of(name, **order):
        (tmp_path / "east-0" / name).write_bytes(b"image")
        await east.node.post("/moves", {"path": name, "to": "west", **order})
        await pause_s(3)
        return [path.parent.name for path in tmp_path.glob(f"west-*/{name}")]

    assert await receivers_of("named.img", node="west-1") == ["west-1"]
    assert await receivers_of("plain.img") == ([] if is_balanced else ["west-0"])
    if not is_balanced:
        await west.node.stop()
        assert await receivers_of("late.img") == []
        west.launch(0, move={"folder": tmp_path / "west-0"})
        await world.until((tmp_path / "west-0/late.img").exists, 30, "image at the listed node")


async def test_nodes_of_one_name_are_told_apart(world):
    world["west"].configure(node="same")
    Balancer(world["west"], Policy.RANDOM)
    await world.start()

    await assert_all_arrives(world)


@pytest.mark.long
async def test_what_a_former_address_led_to_is_forgotten(world):
    east, _ = world
    await world.start()
    await assert_all_arrives(world)

    await east.node.module("links").senders.change("west", Peer(("127.0.2.99:7400",)))
    await pause_s(6)

    assert [link.state for link in links_of(east.node)] == ["down"]
    assert not sessions_of(east.node)


@pytest.mark.long
async def test_where_each_node_is_listed_no_other_address_is_dialled(world):
    east, west = world
    west.listed = west.link_addresses
    await world.start()
    await assert_all_arrives(world)

    west.slots[1].kill()
    await pause_s(3)

    assert [link.address for link in links_of(east.node)] == west.listed
