"""The faults of a simulated node are what they claim to be."""

import asyncio

import aiohttp
import pytest

from streams import topics
from streams.state.snapshots.format import MANIFEST_KEY
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.world import LEAN, Timers, World


@pytest.fixture
async def east():
    async with World(["east"], node_count=2, settings=LEAN, rare=Timers.BESIDE_STATE) as world:
        world["east"].kafka.use_protocol()
        await world.start()
        async with world["east"].client() as dwcp:
            for number in range(8):
                await dwcp.put(f"vm-{number}", {"power": "on"}, type="vm")
        yield world["east"]


def snapshots(region):
    """Return their buckets and manifests. Every new owner leaves notes in the same topic."""
    partitions = range(len(region.cluster.offsets(topics.SNAPSHOTS)))
    records = [
        r for p in partitions for r in region.cluster.read_uncommitted((topics.SNAPSHOTS, p))
    ]
    return [record for record in records if record.key.startswith((b"bucket/", MANIFEST_KEY))]


async def seconds_until_it_holds_all(node):
    return await node.world.until(lambda: len(node.manager.active) == 4, 30, "takeover")


async def test_records_pass_fausts_agents(east):
    await asyncio.sleep(1)
    assert sum(node.app.monitor.events_by_agent["apply_deltas"] for node in east.nodes) >= 8


async def test_a_stopped_node_writes_snapshots_and_leaves_its_group(east):
    leaving, survivor = east.nodes
    before = snapshots(east)
    await leaving.stop()
    assert snapshots(east) != before
    assert await seconds_until_it_holds_all(survivor) < 1


async def test_a_killed_node_does_neither(east):
    victim, survivor = east.nodes
    before = snapshots(east)
    victim.kill()
    with pytest.raises(aiohttp.ClientConnectorError):
        await victim.get("/status")
    assert 5 < await seconds_until_it_holds_all(survivor) < 8
    assert snapshots(east) == before


@pytest.mark.parametrize(("fault", "cure"), [("pause", "resume"), ("unplug", "plug_in")])
async def test_a_silent_node_is_a_zombie_until_it_returns(east, fault, cure):
    silent, survivor = east.nodes
    getattr(silent, fault)()
    asking = asyncio.ensure_future(silent.read("/status"))
    assert 5 < await seconds_until_it_holds_all(survivor) < 8
    assert len(silent.manager.assigned) == 2
    assert not asking.done()
    getattr(silent, cure)()
    await east.settled()
    assert (await asking)["node"] == silent.name
    assert sorted([*silent.manager.active, *survivor.manager.active]) == [0, 1, 2, 3]


@pytest.mark.parametrize("outage", Outage)
async def test_a_write_waits_for_kafka(east, outage):
    east.kafka.outage = outage
    async with east.client() as dwcp:
        writing = asyncio.ensure_future(dwcp.put("vm-0", {"power": "off"}, type="vm"))
        await asyncio.sleep(12)
        assert not writing.done()
        east.kafka.outage = None
        await writing
        assert (await dwcp.get("vm-0")).document == {"power": "off"}


async def test_a_test_places_partitions(east):
    first, second = east.nodes
    east.group.place({first.name: [3], second.name: [0, 1, 2]})
    await east.settled()
    assert [sorted(node.manager.active) for node in east.nodes] == [[3], [0, 1, 2]]
