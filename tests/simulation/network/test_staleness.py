"""Staleness is never understated, marks go on, and wrong clocks degrade health."""

import asyncio

import pytest

from schemas.field_writes import add_to_field
from streams import topics
from tests.harness.clocks import DAY_MS, HOUR_MS, Clock, set_host_clock
from tests.harness.events import patch
from tests.harness.events import put as put_event
from tests.harness.memory_region import new_cluster
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import hear, one_node, put, silent_peers, web_world

PARTITION = 2  # of the entity "e"
BESIDE_EAST = pytest.mark.parametrize("peers", [["us-east"]])


@pytest.fixture
def peers():
    return []


@pytest.fixture
async def node(peers):
    broker = Clock()
    cluster = new_cluster(clock=broker)
    async with one_node(cluster=cluster, rare=Timers.BESIDE_STATE, **silent_peers(*peers)) as node:
        node.broker = broker
        yield node


async def hear_east(node, offset, ago_s=0.0):
    await hear(node, offset, put_event("e"), ago_s)


async def staleness_s(node):
    return (await node.get("/state/e"))[1]["staleness_s"]


async def is_within(node, bound_s):
    return (await node.get(f"/state/e?max_staleness_s={bound_s}&on_stale=fail"))[0] != 503


def health(node):
    return node.product.status()["modules"]["state"]


@pytest.mark.long
@pytest.mark.parametrize("skew_ms", [0, HOUR_MS, -HOUR_MS])
@BESIDE_EAST
async def test_the_nodes_clock_does_not_change_the_staleness(node, monkeypatch, skew_ms):
    set_host_clock(monkeypatch, skew_ms)
    await asyncio.sleep(1)
    await hear_east(node, 0, ago_s=10)
    await asyncio.sleep(20)

    assert 30 <= await staleness_s(node) < 31
    assert (await is_within(node, 29), await is_within(node, 31)) == (False, True)
    assert node.manager.view.staleness.by_region([PARTITION], ["us-east"])["us-east"] >= 30


@pytest.mark.long
@BESIDE_EAST
async def test_a_past_jump_of_another_regions_broker_hides_no_cut(node):
    await asyncio.sleep(1)
    await hear_east(node, 0, ago_s=-3_600)
    await hear_east(node, 1)
    await asyncio.sleep(20)

    assert 20 <= await staleness_s(node) < 21
    assert health(node)["health"] == "ok"


@BESIDE_EAST
async def test_a_cut_during_a_jump_leaves_the_staleness_unknown(node):
    await asyncio.sleep(1)
    await hear_east(node, 0, ago_s=-60)
    for _ in range(2):  # before and after that time has come
        await asyncio.sleep(31)

        assert (await staleness_s(node), await is_within(node, 30)) == (None, False)
        assert "Kafka in us-east is, or was, 60.0 s ahead" in health(node)["cause"]


@BESIDE_EAST
async def test_a_replayed_record_says_nothing_about_the_staleness(node):
    await hear_east(node, 0, ago_s=-60)
    node.region.kill()
    await asyncio.sleep(60)
    restarted = await node.region.restart()
    await asyncio.sleep(2)

    assert await staleness_s(restarted) is None


@pytest.mark.long_except("3600000-0", "0-3600000")
@pytest.mark.parametrize(("host_ms", "broker_ms"), [(HOUR_MS, 0), (-HOUR_MS, 0), (0, HOUR_MS)])
async def test_idle_logs_are_marked_each_second_during_and_after_a_jump(
    node, monkeypatch, host_ms, broker_ms
):
    host = set_host_clock(monkeypatch)
    await asyncio.sleep(2)
    for host.ahead_ms, node.broker.ahead_ms in (host_ms, broker_ms), (0, 0):
        before = len(node.region.stored(topics.STATE, PARTITION))
        await asyncio.sleep(10)

        assert len(node.region.stored(topics.STATE, PARTITION)) - before == 10
        assert await staleness_s(node) < 1.1


@pytest.mark.long_except("-3600000-0 s behind")
@pytest.mark.parametrize(("skew_ms", "side"), [(2_000, "2.0 s ahead of"), (-HOUR_MS, "0 s behind")])
async def test_skew_degrades_the_health_of_a_busy_node_until_it_ends(
    node, monkeypatch, skew_ms, side
):
    host = set_host_clock(monkeypatch)

    async def work():
        for _ in range(12):
            await node.write(*({"entity": f"vm-{n}", "add": {"/n": 1}} for n in range(20)))
            await asyncio.sleep(0.5)

    await work()
    assert health(node)["health"] == "ok"
    node.broker.ahead_ms = -skew_ms
    await work()
    assert health(node)["health"] == "degraded"
    assert f"{side} Kafka's: synchronise" in health(node)["cause"]
    host.ahead_ms = -skew_ms
    assert health(node)["health"] == "ok"


@pytest.mark.long
@pytest.mark.parametrize("is_corrected", [False, True])
async def test_a_jump_of_the_broker_collects_no_tombstone_early(node, is_corrected):
    await node.write(put("e", {}), put("e", None))
    node.broker.ahead_ms = 21 * DAY_MS
    await asyncio.sleep(2)
    node.broker.ahead_ms *= not is_corrected
    await asyncio.sleep(130)

    assert node.manager.view.store.get("e") is not None


@pytest.mark.parametrize("writer", ["eu-west", "us-east"])
async def test_sync_waits_for_a_write_that_followed_a_stamp_from_the_future(writer):
    broker = Clock(HOUR_MS)
    async with web_world(rare=Timers.BESIDE_STATE) as world:
        world.add_region("eu-west", cluster=new_cluster(clock=broker))
        world["eu-west"].peers.append(world.add_region("ap-south").name)
        await world.start("eu-west")
        node = world["eu-west"].node
        gossip = node.module("links").exchange.digests  # the test speaks for `ap-south`
        await node.write(put("e", {}))
        gossip.hear("ap-south", gossip.digest())
        broker.ahead_ms = 0
        await asyncio.sleep(2)
        if writer == "eu-west":
            await node.write({"entity": "e", "add": {"/n": 1}})
        else:
            await hear(node, 0, patch("e", add_to_field("/n", 1)))

        assert (await node.get("/federation/sync/e?wait_s=1"))[0] == 503
        gossip.hear("ap-south", gossip.digest())
        assert (await node.get("/federation/sync/e?wait_s=1"))[0] == 200
