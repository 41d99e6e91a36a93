"""The switch to merge rules 2 beside nodes of 0.3.0 and 0.4.0; tests/soak has the long form."""

import contextlib
import os
from unittest.mock import patch

import pytest

from dwcp.client.http import get_json, post_json
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.asking import shown, until_document
from tests.harness.regions import Regions, running
from tests.harness.releases import FIFTH, FOURTH, cached_release
from tests.harness.stock import StockKafka
from tests.harness.upgrade.load import TopicLoad
from tests.harness.upgrade.rules_switch import Writer, documents, until_verified

IDS = {partition_of(f"vm-{number}", 2): f"vm-{number}" for number in range(20)}


async def roll_back_and_upgrade(region, peer, writer, environment):
    """Each release continues from the other's snapshots, and amends a change for the peer."""
    for variables, count in ((environment, 98), ({}, 97)):
        await region.stop_node()
        with patch.dict(os.environ, variables):
            await region.start_node()
        await writer.produce(IDS[0], add={"/n": -1})
        await writer.produce("array", document={"disks": [1, 2]})
        await writer.produce("array", patch={"/disks/0": count})
        await until_document(peer, IDS[0], {"n": count})
        await until_document(peer, "array", {"disks": [count, 2]})
        await until_verified(peer)


@pytest.mark.long("test_rolling_upgrade.py and simulation/test_rules_switch.py")
async def test_an_old_node_gets_no_state_goes_on_mirroring_and_continues_when_upgraded(tmp_path):
    """Of partition 0 it would need a state transfer; in partition 1 it would meet the switch."""
    old, state = cached_release(FOURTH).env, {"merge_rules": 2}
    cluster = Regions(tmp_path, ("east",), partition_count=2, node_config={"state": state})
    east = cluster.regions["east"]
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(running(cluster))
        await (writer := Writer(east)).connect(stack)
        for entity in IDS.values():
            await writer.produce(entity, document={"n": 100})
            await writer.produce(entity, add={"/n": -1})
            await until_document(east, entity, {"n": 99})
        StockKafka(east.broker.bootstrap).trim(topics.STATE, 2)

        del state["merge_rules"]
        with patch.dict(os.environ, old):
            west = await cluster.join("west")
        status = await shown(
            east.url, "/status", lambda s: "needs the state" in str(s["links_out"])
        )
        assert "region west has a node that runs an earlier" in status["merge_rules"]["notes"][0]
        assert "gets no state of east" in status["modules"]["state"]["cause"]
        await (mirrored := TopicLoad(east, west, {"orders": 1})).start(stack)
        await mirrored.check("beside withheld state")
        (verdict,) = (await post_json(east.url, "/state/verify", {}))["peers"]
        assert (verdict["repaired"], verdict["unsettled"]) == (0, 2)
        assert await documents(west) == {}

        async def restart_west(environment):
            await west.stop_node()
            with patch.dict(os.environ, environment):
                await west.start_node()

        await restart_west({})
        for entity in IDS.values():
            await until_document(west, entity, {"n": 99})
        await until_verified(west)
        status = await get_json(west.url, "/status")
        assert status["merge_rules"]["in_force"] == 1
        assert "add `state: {merge_rules: 2}`" in status["modules"]["state"]["cause"]

        await restart_west(old)  # its snapshots now name the switches of east
        status = await shown(west.url, "/status", lambda s: len(s["ownership"]["troubles"]) == 2)
        assert (status["entities"], status["modules"]["state"]["health"]) == (0, "failed")
        await mirrored.check("beside unreadable snapshots")

        await restart_west({})
        for entity in IDS.values():
            await until_document(west, entity, {"n": 99})

        state["merge_rules"] = 2
        await roll_back_and_upgrade(east, west, writer, cached_release(FIFTH).env)
