"""Our outage is not a host's death: hosts put their entity every 10 s, with a lifetime of 30 s."""

import asyncio
import contextlib
import itertools
import json
import time

import pytest
from dwcp_client import DwcpError

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.absence import Absence, absence_in
from schemas.partitioning import partition_of
from schemas.state_records import MARK
from streams import topics
from tests.harness.memory_region import in_background
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.world import LEAN, Timers, World

TTL_S = 30
STATE = {"partition_count": 1, "snapshot_interval_s": 5}
LOG = (topics.STATE, 0)


def published(region, name, partition=0):
    records = region.cluster.read_uncommitted((topics.MERGED, partition))
    return [absence_in(record.headers) for record in records if record.key == name.encode()]


async def put_regularly(dwcp):
    while True:
        with contextlib.suppress(DwcpError):
            await dwcp.put("live", {"cpus": 8}, ttl_s=TTL_S)
        await asyncio.sleep(10)


async def produce_regularly(region):
    """A host that needs no node. Like our producer, it asks for the broker's time with a mark."""
    change = json.dumps({"entity": "producer", "document": {}, "ttl_s": TTL_S}).encode()
    while True:
        if region.kafka.serves(LOG):
            await MemoryLog(region.cluster).append(*LOG, [NewRecord(None, MARK)])
            await MemoryLog(region.cluster).append(*LOG, [NewRecord(b"producer", change)])
        await asyncio.sleep(2)


async def node_is_silent(region):
    region.node.pause()
    await asyncio.sleep(45)
    region.node.resume()


async def node_is_killed(region):
    region.kill()
    await asyncio.sleep(45)
    await region.start()


async def kafka_is_silent(region):
    region.kafka.outage = Outage.SILENT
    await asyncio.sleep(120)
    region.kafka.outage = None


async def leader_is_away(region):
    region.cluster.leaderless.add(LOG)
    await asyncio.sleep(45)
    region.cluster.leaderless.clear()
    region.cluster.appended.set()


async def transaction_is_open(region):
    region.cluster.open_transactions[LOG] = region.cluster.bounds(LOG).high_watermark
    await asyncio.sleep(45)
    region.cluster.open_transactions.clear()


async def successors_start_from_snapshots(region):
    await node_is_killed(region)
    await asyncio.sleep(3)
    for one in region.world:
        await one.node.manager.active[0].snapshot()
        one.kill()
    await region.world.start()
    await asyncio.sleep(3)
    assert all(published(one, "dead")[-1] is Absence.UNHEARD for one in region.world)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "names"),
    [
        (node_is_silent, "ab"),
        (node_is_killed, "abc"),
        (kafka_is_silent, "ab"),
        (leader_is_away, "a"),
        (transaction_is_open, "a"),
        (successors_start_from_snapshots, "ab"),
    ],
)
async def test_only_a_dead_host_expires(fault, names):
    line = [*itertools.pairwise(names)]
    settings = LEAN | {"state": STATE, "gossip": {"enabled": True}}
    async with World(names, edges=line, settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        home = world["a"]
        dwcp = await world.enter_async_context(home.client())
        async with in_background(put_regularly(dwcp)), in_background(produce_regularly(home)):
            await dwcp.put("dead", {}, ttl_s=TTL_S)
            await asyncio.sleep(3)
            for name in ("live", "producer"):
                await home.node.post("/state", {"entity": name, "add": {"/guests": 2}})
            await fault(home)
            await dwcp.put("guest", {})
            served_s = time.monotonic()
            for region in world:
                await world.until(
                    lambda region=region: Absence.EXPIRED in published(region, "dead"), 60, "expiry"
                )

            for region in world:
                for name in ("live", "producer"):
                    assert Absence.EXPIRED not in published(region, name)
                    assert (await region.node.read(f"/state/{name}"))["document"]["guests"] == 2
            assert TTL_S / 2 < time.monotonic() - served_s < TTL_S + 8


async def test_an_absent_broker_delays_no_expiry_in_other_partitions():
    settings = LEAN | {"state": STATE | {"partition_count": 2}}
    async with World("a", settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        home = world["a"]
        names = {partition_of(name, 2): name for name in "abcdefgh"}
        async with home.client() as dwcp:
            await dwcp.put(names[0], {}, ttl_s=3)
            await dwcp.put(names[1], {}, ttl_s=8)
        home.cluster.leaderless.add(LOG)
        await asyncio.sleep(9)

        assert published(home, names[1], 1) == [None, Absence.EXPIRED]
