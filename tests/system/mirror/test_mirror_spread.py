"""Mirror work follows the nodes of a region as they join, freeze and die, under writes."""

import asyncio
import contextlib
import json

import pytest

from dwcp.client.http import get_json
from schemas.errors import NodeError
from tests.harness.faults.signals import paused
from tests.harness.regions import Regions, running
from tests.harness.upgrade.load import TopicLoad, eventually

pytestmark = pytest.mark.timeout(900)

TOPICS = {f"small-{number}": 1 for number in range(40)}


async def check_spread(load, nodes):
    """Wait until the nodes copy equal numbers of topics, and any of them reports all."""

    async def is_even():
        counts = []
        for node in nodes:
            rows = (await get_json(node.url, "/status"))["copies"]
            counts.append(sum(row["state"] == "up" for row in rows))
        rows = (await get_json(nodes[-1].url, "/mirror"))["topics"]
        is_reported = {row["topic"] for row in rows if row["state"] == "up"} == TOPICS.keys()
        return is_reported and sum(counts) == len(TOPICS) and max(counts) - min(counts) <= 1

    await eventually(is_even, f"an even spread over {len(nodes)} nodes")
    await load.check(f"{len(nodes)} nodes")


async def restart_without_state(node):
    config = json.loads(node.config_path.read_text())
    config["state"]["enabled"] = False
    await node.stop()
    await node.start(config)


@pytest.mark.long("test_mirror_run.py and simulation/test_mirror_shares.py")
async def test_small_topics_spread_over_all_nodes_and_need_no_state(tmp_path):
    cluster = Regions(tmp_path, node_count=4, partition_count=3)  # more nodes than partitions
    east, west = cluster.regions.values()
    del east.nodes[1:]
    first, second, *others = west.nodes
    load = TopicLoad(east, west, TOPICS)
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(running(cluster))
        await load.start(stack)
        await check_spread(load, west.nodes)

        for node in others:
            node.kill()
        await check_spread(load, [first, second])

        await asyncio.gather(*map(restart_without_state, (first, *east.nodes)))
        with paused(second.process.pid):
            await check_spread(load, [first])
            assert (await get_json(first.url, "/status"))["modules"]["state"]["health"] == "off"
            with pytest.raises(NodeError, match=r"state\.enabled"):
                await get_json(first.url, "/state/anything")
        await check_spread(load, [first, second])

        await load.stop()
        await load.check("after the last write")
