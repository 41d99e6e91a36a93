"""Health on a line of three real regions: a distant one rejoins, and a node runs out of memory."""

import asyncio
import contextlib
import os
import resource
import subprocess
import sys

import psutil
import pytest
from dwcp_client import Client

from connectors.kafka.log import KafkaLog
from connectors.producer import StateProducer
from dwcp.client.http import get_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from schemas.errors import NodeError
from tests.harness.cli import dwcp
from tests.harness.repository import ROOT
from tests.harness.waiting import until
from tests.system.state.test_gossip import WAIT_S, route_becomes

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
async def line(tmp_path_factory):
    folder = tmp_path_factory.mktemp("line")
    settings = ClusterSettings("abc", folder, 2.0, partition_count=2, topology="line", gossip=True)
    cluster = DemoCluster(settings)
    try:
        await cluster.start()
        await route_becomes(cluster.urls["a"], "cba")
        yield cluster
    finally:
        await cluster.stop()


async def becomes(url, holds, what):
    async def is_so():
        return holds(await get_json(url, "/status"))

    await until(is_so, WAIT_S, what)


async def check_rejoined(url):
    await route_becomes(url, "cba")
    await becomes(url, lambda status: status["modules"]["links"]["health"] == "ok", "good links")
    assert [peer["region"] for peer in (await get_json(url, "/federation"))["peers"]] == ["b"]


async def take_out(client, url):
    await client.leave("c")
    await becomes(url, lambda status: status["origins"][-1]["state"] == "left", "c to leave")


async def test_a_distant_region_rejoins_from_every_client(line):
    url = line.urls["a"]
    async with Client(url) as client:
        await take_out(client, url)
        await client.join("c", [])
        await check_rejoined(url)

        await take_out(client, url)
        code, output = await dwcp("federation", "join", "c", "--url", url)
        assert (code, "c rejoined" in output) == (0, True), output
        await check_rejoined(url)

    await asyncio.to_thread(
        subprocess.run,
        ["go", "test", "-tags=live", "-count=1", "-run=TestADistantRegion"],
        cwd=ROOT / "clients" / "go",
        env=os.environ | {"EAST_URL": url, "DISTANT_REGION": "c"},
        check=True,
    )
    await check_rejoined(url)
    await line.regions["a"].stop_node()
    await line.regions["a"].start_node()
    await check_rejoined(url)


@pytest.mark.skipif(sys.platform != "linux", reason="it needs prlimit")
async def test_a_node_that_runs_out_of_memory_exits_and_loses_nothing(line):
    region, count = line.regions["a"], 150
    pid = region.node.pid
    limit_bytes = psutil.Process(pid).memory_info().data + (24 << 20)
    resource.prlimit(pid, resource.RLIMIT_DATA, (limit_bytes, limit_bytes))
    with contextlib.suppress(NodeError):  # threads that start meanwhile may take the rest
        memory = (await get_json(region.url, "/status"))["memory"]
        assert (memory["source"], memory["budget_bytes"]) == ("RLIMIT_DATA", limit_bytes)

    async with (
        KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log,
        StateProducer(log, region="a", name="filler") as states,
    ):
        for number in range(count):
            await (await states.put(f"vm-{number}", {"text": f"{number:08}" * 50_000}))
    await until(lambda: region.node.exit_code is not None, WAIT_S, "the node to exit")
    assert region.node.exit_code == 3
    assert "OutOfMemory: the node ran out of memory" in region.nodes[0].last_words()

    await region.stop_node()  # reaps the process
    await region.start_node()
    await becomes(region.url, lambda status: status["entities"] == count, "all entities")

    await region.stop_node()  # writes the snapshots that it then cannot load
    starting = asyncio.ensure_future(region.start_node())
    await until(lambda: region.nodes[0].is_running, WAIT_S, "the process")
    resource.prlimit(region.node.pid, resource.RLIMIT_DATA, (limit_bytes, limit_bytes))
    with pytest.raises(NodeError, match=r"OutOfMemory: .*$"):
        await starting
    assert region.node.exit_code == 3
