"""Real nodes at their first start: without their peers, with one name, and before an old peer."""

import asyncio
import contextlib
import json
import os
from unittest.mock import AsyncMock, patch

import aiohttp
import pytest

from dwcp.certs.authority import Authority
from dwcp.client.http import get_json, post_json
from dwcp.demo.node import NodeProcess
from tests.harness.asking import shown, until_document
from tests.harness.regions import Regions, running
from tests.harness.releases import PREVIOUS, unpack_release
from tests.harness.upgrade.load import TopicLoad
from tests.harness.upgrade.rules_switch import Writer, documents

HOSTS = {f"host-{number}": {"free": 99, "disks": [50, 20]} for number in range(20)}


def start_brokers(stack, cluster):
    with contextlib.ExitStack() as patches:
        for region in cluster.regions.values():
            patches.enter_context(patch.object(region, "start_nodes", AsyncMock(return_value=None)))
        stack.enter_context(running(cluster))


async def write_hosts(writer):
    for host in HOSTS:
        await writer.produce(host, document={"free": 100, "disks": [10, 20]})
        await writer.produce(host, add={"/free": -1})
        await writer.produce(host, patch={"/disks/0": 50})


async def until_hosts(*places):
    for place in places:
        for host, document in HOSTS.items():
            await until_document(place, host, document)


class Namesake(NodeProcess):
    """Has no `node` in its file."""

    def _with_our_own(self, config):
        return super()._with_our_own(config) | {"node": ""}


async def use_everything(node, number):
    for host in HOSTS:
        await post_json(node.url, "/state", {"entity": host, "patch": {"/disks/1": 20}})
    assert (await documents(node)).items() >= HOSTS.items()
    entries = [{"term": 1, "index": number, "data": ""}]
    await post_json(node.url, "/logs/raft", {"entries": entries, "wait": "all", "wait_s": 50})
    assert (await post_json(node.url, "/kv/jobs/next", {"add": 1}))["value"] == number
    unseen = set(HOSTS)
    async with aiohttp.request("GET", f"{node.url}/watch") as watch:
        while unseen:
            await post_json(node.url, "/state", {"entity": min(unseen), "add": {"/free": 0}})
            unseen.discard(json.loads(await watch.content.readline())["entity"])


@pytest.mark.parametrize("release", [None, PREVIOUS])
async def test_two_nodes_of_one_name_begin_before_their_peer(tmp_path, release):
    cluster = Regions(tmp_path, node_count=2, node_class=Namesake)
    east, west = cluster.regions.values()
    async with contextlib.AsyncExitStack() as stack:
        start_brokers(stack, cluster)
        if not release:
            Authority(certs := tmp_path / "certs").issue("east", "east-1")
            for path in certs.glob("*east-1.*"):
                path.replace(certs / f"east{path.suffix}")
        await (writer := Writer(east)).connect(stack)
        starts = [asyncio.ensure_future(east.start_node(number)) for number in range(2)]
        await asyncio.wait(starts, return_when=asyncio.FIRST_COMPLETED)
        await write_hosts(writer)
        await asyncio.gather(*starts)
        with patch.dict(os.environ, unpack_release(release, tmp_path).env if release else {}):
            await west.start_node()
        await until_hosts(*east.nodes, west)

        def sessions(status):
            return {one["node"]: one["sessions"] for one in status["links_in"]}

        before = sessions(await get_json(west.url, "/status"))
        await (mirrored := TopicLoad(east, west, {"orders": 4})).start(stack)
        await (returned := TopicLoad(west, east, {"bills": 4})).start(stack)
        for number, node in enumerate(east.nodes, 1):
            await use_everything(node, number)
            status = await get_json(node.url, "/status")
            assert "have the name east-1" in status["modules"]["kafka"]["cause"]
            assert "node.name_shared" in (node.folder / "node.log").read_text()
        await mirrored.check("from namesakes")
        await returned.check("to namesakes")
        assert sessions(await get_json(west.url, "/status")) == before
        assert len(before) == 2

        await east.nodes[1].stop()
        await shown(east.url, "/status", lambda status: not status["namesakes"])
        await until_hosts(east)
        await mirrored.check("from the one that is left")
