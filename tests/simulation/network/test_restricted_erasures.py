"""Erasures under restrictions, reduced from seeds of `make simulate ARGS=--marks`."""

import asyncio

import pytest

from tests.harness.erasures import carried_out, erase, finished, request_erasure
from tests.harness.simulated.erasure_regions import ANN
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import encrypted, put, web_world


def stored_text(region):
    cluster = region.cluster
    partitions = [(t, p) for t in cluster.topics() for p in range(len(cluster.offsets(t)))]
    return repr([cluster.read_uncommitted(tp) for tp in partitions])


@pytest.mark.long_except("new")
@pytest.mark.parametrize("is_old", [True, False], ids=["old", "new"])
async def test_withheld_clear_text_is_erased_without_its_id_leaving(tmp_path, is_old):
    changes = (
        put(ANN, {"name": "Ann"}),
        {"entity": ANN, "patch": {"/ward": 3}},
        {"entity": f"{ANN}/visits", "add": {"/count": 1}},
    )
    async with web_world(["east", "west"], Timers.BESIDE_STATE) as world:
        east, west = world
        for region in world:
            region.configure(state={"partition_count": 1})
            region.configure(**encrypted(tmp_path, "patients"))
        if is_old:
            await east.log_before_switch(*changes)
        await world.start()
        for change in () if is_old else changes:
            await east.produce(change)
        await asyncio.sleep(3)
        assert await east.document(ANN) == {"name": "Ann", "ward": 3}

        _, report = await erase(west.node, ANN, 30)
        east.kill()
        await east.start()
        await asyncio.sleep(3)

        assert report["waiting"] == []
        assert await east.node.lines("/state") == []
        assert ANN not in stored_text(west)


async def test_a_withheld_delete_that_comes_in_a_refill_spares_a_new_write(monkeypatch):
    monkeypatch.setattr("streams.erasure.io.guard.LINGER_S", 0)  # the rule may change days later
    async with web_world(["east", "west"], Timers.BESIDE_STATE) as world:
        east, west = world
        for region in world:
            region.configure(state={"partition_count": 1})
        east.configure(residency={"key_spaces": {"patients": []}})
        await world.start()
        await asyncio.sleep(3)
        world.cut("east", "west")
        await carried_out(west, await request_erasure(west.node, ANN))
        await west.node.write(put(ANN, {"name": "New"}))
        await asyncio.sleep(0.1)
        await east.node.write(put(ANN, {"name": "Old"}))
        world.heal()
        await finished([east, west])
        await asyncio.sleep(3)

        await east.restart(residency={"key_spaces": {"patients": ["west"]}})
        await world.until(lambda: "state.refilled" in repr(world.events), 30, "refill")
        await asyncio.sleep(3)

        assert [await region.document(ANN) for region in world] == [{"name": "New"}] * 2
