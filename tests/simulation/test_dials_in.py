"""A region that can only dial out sends and receives like any other."""

import contextlib
import time
from unittest.mock import patch

import pytest

from schemas.addresses import DIALS_IN
from schemas.levels import LOWEST_LEVEL
from schemas.partitioning import partition_of
from streams.links.io.callbacks import Callbacks
from tests.harness.cli import typed
from tests.harness.erasures import erase, finished
from tests.harness.simulated.nodes.balancer import Balancer, Policy
from tests.harness.simulated.nodes.kafka import empty_kafka
from tests.harness.simulated.nodes.nat import Nat, certify
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s
from tests.harness.web_node import encrypted, web_world

PARTITION_COUNT = 2
KEYS = {partition_of(key, PARTITION_COUNT): key for key in "abcdefgh"}.values()
SETTINGS = LEAN | {"state": {"partition_count": PARTITION_COUNT}}
RARE = Timers.BESIDE_STATE


@contextlib.asynccontextmanager
async def behind_nat(names=("hub", "edge"), settings=SETTINGS, rare=RARE, **options):
    """All regions but the hub can only dial out. None may ever be dialled."""
    async with World(names, settings=settings, rare=rare, delay_ms=50, **options) as world:
        certify(world)
        world.nats = {region.name: Nat(region) for region in world if region.name != "hub"}
        yield world
        assert [nat.dropped_count for nat in world.nats.values()] == [0] * len(world.nats)


async def exchange_all(world, within_s=15):
    """Write in each partition of each region; return how long it took to arrive in all."""
    began_s = time.monotonic()
    counts = {}
    for region in world:
        changes = [{"entity": key, "add": {f"/{began_s}": 1}} for key in KEYS]
        assert (await region.node.post("/state", {"changes": changes}))[0] == 200
    wanted = [len(world.regions)] * PARTITION_COUNT
    while any(counts.get(region) != wanted for region in world):
        assert time.monotonic() - began_s < within_s, counts
        await pause_s(0.2)
        for region in world:
            rows = await region.node.lines("/state")
            documents = [row["document"] for row in rows if row["entity"] in KEYS]
            counts[region] = [document.get(str(began_s)) for document in documents]
    return time.monotonic() - began_s


async def problems(node):
    return {row["kind"]: row for row in (await node.read("/status"))["problems"]}


async def assert_healthy(world):
    await pause_s(35)  # some problems count only once they have lasted
    for node in (node for region in world for node in region.nodes):
        status = await node.read("/status")
        assert (status["health"], status["problems"], status["unreached"]) == ("ok", [], []), node


async def change(region, command, peer, **fields):
    return await region.node.post(f"/federation/{command}", {"region": peer, **fields})


async def test_both_directions_work_and_a_forgotten_mapping_costs_seconds():
    async with behind_nat(rare=RARE & ~Timers.CONSOLE) as world:
        await world.start()
        await exchange_all(world)
        world.nats["edge"].forget()
        assert 4 < await exchange_all(world) < 9
        await assert_healthy(world)
        for region, other in (("hub", "edge"), ("edge", "hub")):
            overview = await world[region].node.read("/overview")
            shown = {(link["from"], link["to"]): link["state"] for link in overview["links"]}
            assert (overview["health"], shown[region, other]) == ("ok", "up")
        (peer,) = (await world["hub"].node.read("/federation"))["peers"]
        assert peer["links"] == [{"address": DIALS_IN, "state": "up", "error": ""}]
        assert world.nats["edge"].open_count == 10  # two sessions with four data streams each


@pytest.mark.long
async def test_idle_data_streams_that_the_nat_forgets_again_and_again_cost_seconds():
    async with behind_nat(rare=Timers.CONSOLE | Timers.FAUST) as world:
        await world.start()
        for number in range(9):  # more are lost than a receiver takes in one session
            await pause_s(6)
            world.nats["edge"].forget(idle_s=3)
            for region in world:  # too large for the control connection
                document = {"noise": world.dice.randbytes(100_000).hex()}
                change = {"entity": f"{region}-{number}", "document": document}
                await region.node.post("/state", {"changes": [change]})
            assert await exchange_all(world) < 9


@pytest.mark.long_except("RANDOM")
@pytest.mark.parametrize("policy", [None, *list(Policy)[:3]], ids=lambda p: p and p.name)
async def test_several_nodes_on_each_side_reach_each_other_after_a_kill_on_each(policy):
    async with behind_nat(node_count=2) as world:
        hub, edge = world
        if policy:
            Balancer(hub, policy)
        await world.start()
        await exchange_all(world)
        for region in (edge, hub):
            region.node.kill()
            await region.start()
            assert await exchange_all(world) < 10
        world.nats["edge"].forget()
        assert await exchange_all(world) < 12
        await assert_healthy(world)


@pytest.mark.long
async def test_a_silent_machine_of_the_edge_holds_up_no_other():
    async with behind_nat(node_count=2) as world:
        await world.start()
        await exchange_all(world)
        silent = world["edge"].nodes[1]
        silent.unplug()
        silent.kill()
        await world["edge"].settled()
        assert await exchange_all(world) < 8
        await assert_healthy(world)


@pytest.mark.long
async def test_two_edges_meet_through_the_hub_and_say_so_if_they_wait_for_each_other():
    settings = SETTINGS | {"gossip": {"enabled": True}}
    edges = [("hub", "mill"), ("hub", "shop")]
    async with behind_nat(("hub", "mill", "shop"), settings, edges=edges) as world:
        _, mill, shop = world
        await world.start()
        await exchange_all(world)
        await assert_healthy(world)

        await change(mill, "join", "shop", addresses=[DIALS_IN])
        await change(shop, "join", "mill", addresses=[DIALS_IN])
        await exchange_all(world)
        await pause_s(10)
        assert "mill and shop have marked" in (await problems(mill.node))["both_wait"]["cause"]
        assert "shop and mill have marked" in (await problems(shop.node))["both_wait"]["cause"]


async def test_two_regions_that_have_never_met_are_told_that_both_may_wait():
    async with behind_nat() as world:
        world["hub"].listed = [DIALS_IN]
        await world.start()
        await pause_s(6)
        for region, peer in (("hub", "edge"), ("edge", "hub")):
            problem = (await problems(world[region].node))["link_down"]
            assert f"{peer} dials in, but has not dialled this node" in problem["cause"]
            assert "both wait for each other" in problem["remedy"]

        await change(world["edge"], "join", "hub", addresses=world["hub"].link_addresses)
        assert await exchange_all(world) < 4


async def test_a_region_gets_data_only_while_it_is_named():
    async with behind_nat() as world:
        hub, edge = world
        hub.peers.clear()
        hub.configure(link={"listen": hub.link_addresses[0]})
        await world.start()

        async def assert_gets_nothing(key):
            await hub.node.post("/state", {"changes": [{"entity": key, "document": {}}]})
            await pause_s(8)
            assert (await edge.node.get(f"/state/{key}"))[0] == 404
            assert world.nats["edge"].open_count <= 1  # an attempt

        await assert_gets_nothing("early")
        assert DIALS_IN in (await problems(hub.node))["region_unlisted"]["remedy"]
        assert DIALS_IN in (await problems(edge.node))["link_refused"]["remedy"]
        assert (await change(hub, "join", "edge", addresses=[DIALS_IN]))[0] == 200
        await exchange_all(world)
        await change(hub, "leave", "edge")
        await pause_s(1)
        await assert_gets_nothing("late")
        _, answer = await change(hub, "join", "edge", addresses=[])
        assert answer["addresses"] == [DIALS_IN]
        await pause_s(8)
        assert (await edge.node.get("/state/late"))[0] == 200
        await change(hub, "leave", "edge")
        await change(hub, "evict", "edge")
        await assert_gets_nothing("later")


@pytest.mark.long
async def test_an_address_that_was_made_up_is_pointed_at_the_mark():
    async with behind_nat() as world:
        hub, edge = world
        edge.listed = ["127.0.9.1:7400"]
        await world.start()
        await pause_s(3)
        assert "write dials-in in place of" in (await problems(hub.node))["link_down"]["remedy"]


@pytest.mark.long
async def test_residency_binds():
    async with behind_nat() as world:
        hub, edge = world
        hub.configure(residency={"key_spaces": {"patients": ["hub"]}})
        await world.start()
        changes = [{"entity": key, "document": {}} for key in ("patients/1", "beds/1")]
        await hub.node.post("/state", {"changes": changes})
        await pause_s(10)
        assert [row["entity"] for row in await edge.node.lines("/state")] == ["beds/1"]


@pytest.mark.long
@pytest.mark.parametrize(("writer", "eraser"), [("hub", "edge"), ("edge", "hub")])
async def test_an_erasure_reaches_the_other_side(tmp_path, writer, eraser):
    async with web_world(["hub", "edge"]) as world:
        certify(world)
        nat = Nat(world["edge"])
        for region in world:
            region.configure(**encrypted(tmp_path, "patients"))
        await world.start()
        await world[writer].node.write({"entity": "patients/1", "document": {"name": "Ann"}})
        await world.until(lambda: world[eraser].shown("patients/1"), 10, "the patient")

        await erase(world[eraser].node, "patients/1")
        await finished(world)
        assert [region.shown("patients/1") for region in world] == [None, None]
        assert nat.dropped_count == 0


async def test_a_plain_region_refuses_the_mark():
    async with World(["hub", "edge"], settings=SETTINGS, rare=Timers.ALL) as world:
        await world.start("hub")
        status, answer = await change(world["hub"], "join", "edge", addresses=[DIALS_IN])
        assert (status, "needs TLS" in answer["error"]["message"]) == (400, True)


@pytest.mark.long
async def test_a_stored_mark_is_refused_after_a_restart_without_tls():
    async with behind_nat() as world:
        await world.start()
        await change(world["hub"], "join", "edge", addresses=[DIALS_IN])
        world["edge"].listed = []
        for region in world:
            await region.stop()
            region.settings["link"] = {}
        await world.start()
        await pause_s(3)
        assert "needs TLS" in (await problems(world["hub"].node))["link_refused"]["cause"]


@pytest.mark.long
async def test_the_hub_names_why_it_refuses_the_edge():
    async with behind_nat() as world:
        world["edge"].configure(state={"partition_count": 3})
        await world.start()
        await pause_s(6)
        for region in world:
            assert "partition_count" in (await problems(region.node))["link_refused"]["cause"]


@pytest.mark.long
async def test_a_hub_on_the_wrong_kafka_learns_it_from_the_edge_and_is_not_ready():
    async with behind_nat() as world:
        hub, _ = world
        await world.start()
        await exchange_all(world)
        await hub.stop()
        hub.kafka = empty_kafka()
        node = hub.launch()
        await pause_s(30)
        assert not node.is_ready
        assert "known by another Kafka" in (await problems(node))["not_ready"]["cause"]


@pytest.mark.long
async def test_a_rebuilt_edge_without_state_is_admitted_by_another_join():
    async with behind_nat() as world:
        hub, edge = world
        edge.configure(state={"enabled": False, "replicated": False})
        await world.start()
        await pause_s(5)
        await edge.stop()
        edge.kafka = empty_kafka()
        edge.launch()
        await pause_s(15)
        cause = (await problems(hub.node))["link_refused"]["cause"]
        assert "run `dwcp federation join edge dials-in` in hub" in cause
        await change(hub, "join", "edge", addresses=[DIALS_IN])
        await assert_healthy(world)


@pytest.mark.long
async def test_an_edge_that_opens_no_further_connection_is_named():
    async with behind_nat() as world:
        with patch.object(Callbacks, "note_call"):
            await world.start()
            await pause_s(20)
            cause = (await problems(world["hub"].node))["link_down"]["cause"]
            assert "node edge-0 of edge is linked, but opened no further connection" in cause
        await exchange_all(world)


@pytest.mark.long
async def test_an_edge_of_the_last_release_is_told_to_upgrade():
    async with behind_nat() as world:
        with patch("transport.session.inbound.OWN_LEVEL", LOWEST_LEVEL):
            await world.start()
            await pause_s(10)
            cause = (await problems(world["hub"].node))["link_down"]["cause"]
            assert "node edge-0 of edge runs 0.8.0" in cause


@pytest.mark.long
async def test_no_mark_is_stored_while_a_node_of_the_last_release_would_read_it():
    async with behind_nat() as world:
        with patch("dwcp.node.region_node.OWN_LEVEL", LOWEST_LEVEL):
            await world.start("hub")
        _, answer = await change(world["hub"], "join", "mill", addresses=[DIALS_IN])
        assert answer["error"]["reason"] == "UpgradeAwaited"
        assert "hub-0" in answer["error"]["message"]
        assert "mill" not in world["hub"].node.membership.peers.known


@pytest.mark.long_except("cutover-to-edge")
@pytest.mark.parametrize(
    "line",
    [
        pytest.param("mirror cutover t --from hub --to edge {to_edge}", id="cutover-to-edge"),
        "mirror cutover t --from edge --to hub {to_hub}",
        "mirror verify t --from hub --to edge {to_edge}",
        "failback --from edge --to hub {to_hub}",
        "failback --from edge --to hub --url {hub}",
    ],
)
async def test_a_command_that_needs_the_edges_port_says_where_to_run_it(
    line, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    async with behind_nat(settings=SETTINGS | {"mirror": {"enabled": True}}) as world:
        await world.start("hub")
        hub, edge = (region.urls[0] for region in world)
        to_edge, to_hub = f"--source-url {hub} --url {edge}", f"--source-url {edge} --url {hub}"
        result = await typed(line.format(hub=hub, to_edge=to_edge, to_hub=to_hub))

        assert result.exit_code == 3
        assert "no link carries: run it in edge" in " ".join(result.output.split())
