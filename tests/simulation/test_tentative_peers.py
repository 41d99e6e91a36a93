"""A peer that joins tentatively counts for nothing until it first answers, and then for good."""

import asyncio

import pytest
from dwcp_client import DwcpError

from streams.state.crdt.partition import PartitionState
from tests.harness.simulated.nodes.world import LEAN, Timers, World

SETTINGS = {**LEAN, "mirror": {"enabled": True}}
FIRST_ENTRY = {"entries": [{"index": 1, "term": 1, "data": "aGk="}], "failover": True}


async def start_without_north(world, **join):
    await world.start("east", "west")
    east, west = [await world.enter_async_context(world[n].client()) for n in ("east", "west")]
    await east.join("north", world["north"].link_addresses, **join)
    await asyncio.sleep(2)
    return east, west


def three_regions():
    edges = [("east", "west")]
    return World(
        ["east", "west", "north"], edges=edges, settings=SETTINGS, rare=Timers.BESIDE_STATE
    )


async def restart(region):
    await region.stop()
    await region.start()
    await asyncio.sleep(3)


async def read_fresh(client):
    return [await client.get(f"vm-{n}", max_staleness_s=3, on_stale="fail") for n in range(8)]


@pytest.mark.long
@pytest.mark.parametrize("node_count", [1, 2], ids=["one node", "two nodes"])
async def test_it_counts_from_its_first_answer_on_all_nodes_and_after_restarts(node_count):
    async with three_regions() as world:
        world["east"].node_count = node_count
        east, west = await start_without_north(world, is_tentative=True)
        await east.leave("north")
        await east.join("north", [])
        await restart(world["east"])

        await east.put("host", {}, ttl_s=1)
        await read_fresh(east)
        await read_fresh(west)
        assert (await east.peers())["north"]["is_tentative"]
        assert await east.sync("host") == ["west"]
        with pytest.raises(DwcpError, match="north has never answered"):
            await east.sync("host", ["north"], wait_s=1)
        status, answer = await world["east"].node.post("/logs/raft", FIRST_ENTRY)
        assert status == 200, answer
        await asyncio.sleep(18)
        assert (await east.get("host", with_absence=True)).absence == "expired"

        world["north"].peers.append("east")
        await world.start("north")
        await east.put("vm-0", {})
        await east.sync("vm-0", ["north"], wait_s=30)
        assert "is_tentative" not in (await east.peers())["north"]
        world["north"].kill()
        await restart(world["east"])
        for number in range(8):
            with pytest.raises(DwcpError, match="changes from north"):
                await east.get(f"vm-{number}", max_staleness_s=3, on_stale="fail")


@pytest.mark.long
async def test_tombstones_wait_for_it_until_it_is_taken_out(monkeypatch):
    awaited = []
    monkeypatch.setattr(PartitionState, "collect", lambda _, __, regions: awaited.append(regions))
    async with three_regions() as world:
        east, _ = await start_without_north(world, is_tentative=True)
        await world["west"].stop()
        for expected in ({"east", "west", "north"}, {"east", "west"}):
            awaited.clear()
            await world.until(lambda: awaited, 60, "collection")
            assert awaited[-1] == expected
            await east.leave("north")
            await asyncio.sleep(1)


async def test_a_plain_join_counts_at_once_and_no_error_advises_eviction():
    async with three_regions() as world:
        east, _ = await start_without_north(world)
        await east.join("north", world["north"].link_addresses, is_tentative=True)
        await asyncio.sleep(1)

        with pytest.raises(DwcpError, match="changes from north"):
            await read_fresh(east)
        _, answer = await world["east"].node.post("/logs/raft", FIRST_ENTRY)
        assert "north has never answered" in answer["error"]["message"]
        assert "evict" not in answer["error"]["message"]
