"""An erasure spreads no id that `encryption.clear_text: withhold` has kept in its region."""

import asyncio

import pytest

from tests.harness.erasures import erase
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import encrypted, put, web_world

ANN = "patients/17"


def stored_text(region):
    cluster = region.cluster
    partitions = [(t, p) for t in cluster.topics() for p in range(len(cluster.offsets(t)))]
    return repr([cluster.read_uncommitted(tp) for tp in partitions])


@pytest.mark.parametrize("merge_rules", [1, 2])
async def test_withheld_clear_text_is_erased_without_its_id_leaving(tmp_path, merge_rules):
    async with web_world(["east", "west"], Timers.BESIDE_STATE) as world:
        east, west = world
        for region in world:
            region.configure(state={"merge_rules": merge_rules, "partition_count": 1})
            region.configure(**encrypted(tmp_path, "patients"))
        east.configure(encryption={"clear_text": "withhold"})
        await world.start()
        await east.produce(put(ANN, {"name": "Ann"}))
        await east.produce({"entity": ANN, "patch": {"/ward": 3}})
        await east.produce({"entity": f"{ANN}/visits", "add": {"/count": 1}})
        await asyncio.sleep(3)
        assert await east.document(ANN) == {"name": "Ann", "ward": 3}

        _, report = await erase(west.node, ANN, 30)
        east.kill()
        await east.start()
        await asyncio.sleep(3)

        assert report["waiting"] == []
        assert await east.node.lines("/state") == []
        assert ANN not in stored_text(west)
