"""A node on real Kafka whose peer never answers: forecasts, placement and lack of memory."""

import asyncio
import contextlib
import itertools
import json
import resource
import sys

import psutil
import pytest
from click.testing import CliRunner

from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord
from connectors.producer import StateProducer
from dwcp.cli import main
from dwcp.client.http import get_json
from schemas.errors import NodeError
from schemas.registry import decode_event, encode_event
from streams import topics
from streams.placement.agent import newest_events, write_placement
from tests.harness.asking import WAIT_S, eventually, shown
from tests.harness.forecasts import link_sample
from tests.harness.regions import Regions, running
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

GRAPH = {
    "name": "shop",
    "regions": [{"name": "ams"}, {"name": "edge"}],  # not the peer, which is down
    "tasks": [{"name": name} for name in ("web", "cache", "logs", "store")],
    "files": [
        {"name": "hits", "size_bytes": 10**9, "writer": "cache", "readers": ["web"]},
        {"name": "lines", "size_bytes": 10**9, "writer": "logs", "readers": ["store"]},
    ],
}


@pytest.fixture(scope="module")
def region(tmp_path_factory, broker_pool):
    cluster = Regions(
        tmp_path_factory.mktemp("lone"),
        ("ams",),
        make_broker=broker_pool.lend,
        partition_count=1,
        is_plain=True,
    )
    cluster.regions["ams"].peers["iad"] = [f"127.0.0.1:{free_port()}"]  # nobody is there
    with running(cluster):
        yield cluster.regions["ams"]


@pytest.fixture
async def log(region):
    """The region's Kafka, with its node running; a test may leave the node stopped."""
    if not region.nodes[0].is_running:
        await region.start_node()
    async with KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log:
        yield log


async def forecast(region):
    (row,) = (await get_json(region.url, "/forecasts"))["forecasts"]
    assert (row["region"], row["node"], row["peer"]) == ("ams", "ams-1", "iad")
    return row


async def test_forecasts_are_learnt_from_one_topic_written_to_another_and_outlive_the_node(
    region, log
):
    seconds = itertools.count(1)

    async def learns_until(count):
        """Write a sample; the first ones may come before the node reads."""
        value = encode_event("LinkSample", link_sample(next(seconds), 80.0))
        await log.append(topics.LINKS, 0, [NewRecord(b"iad", value)])
        return (await forecast(region))["sample_count"] >= count

    assert (await forecast(region))["horizons"] == []
    await until(lambda: learns_until(50), WAIT_S, "50 samples learnt")
    await region.stop_node()
    await region.start_node()
    await until(lambda: learns_until(51), WAIT_S, "the 51st sample, after a restart")

    horizons = (await forecast(region))["horizons"]
    assert [horizon["horizon_s"] for horizon in horizons] == [5, 15, 30, 60]
    assert [round(horizon["predicted_mbit_s"]) for horizon in horizons] == [80] * 4
    newest = StockKafka(region.broker.bootstrap).records(topics.FORECASTS)[0][-1]
    assert newest.key == b"ams/ams-1/iad"
    assert decode_event(newest.value)[0] == "Forecast"


async def test_a_node_places_what_is_written_and_an_operator_balances(region, log):
    async def placed():
        return (await newest_events(log, topics.PLACEMENTS, "Placement")).get("shop", {})

    async def balance(*arguments):
        command = ["balance", "--bootstrap", region.broker.bootstrap, "--json", *arguments]
        done = await asyncio.to_thread(CliRunner().invoke, main, command)
        return json.loads(done.stdout.splitlines()[-1])

    await log.append(topics.TASKS, 0, [NewRecord(b"shop", encode_event("TaskGraph", GRAPH))])
    await eventually(placed, "a placement")
    best = await placed()
    assert best["cross_bytes"] == 0
    assert set(best["assignment"].values()) == {"ams", "edge"}
    await region.stop_node()

    torn = best["assignment"] | {"web": best["assignment"]["store"]}
    await write_placement(log, best | {"assignment": torn})
    (proposed,) = (await balance())["graphs"]
    assert [move["task"] for move in proposed["moves"]] == ["web"]
    assert (await placed())["assignment"] == torn
    (moved,) = (await balance("--graph", "shop", "--yes"))["graphs"]
    assert moved["is_moved"]
    assert (await placed())["assignment"] == best["assignment"]
    assert "placed graphs: shop" in str(await balance("--graph", "moon"))


@pytest.mark.skipif(sys.platform != "linux", reason="it needs prlimit")
@pytest.mark.long("programs/test_out_of_memory.py")
async def test_a_node_that_runs_out_of_memory_exits_and_loses_nothing(region, log):
    pid, count = region.node.pid, 150
    limit_bytes = psutil.Process(pid).memory_info().data + (24 << 20)
    resource.prlimit(pid, resource.RLIMIT_DATA, (limit_bytes, limit_bytes))
    with contextlib.suppress(NodeError):  # threads that start meanwhile may take the rest
        memory = (await get_json(region.url, "/status"))["memory"]
        assert (memory["source"], memory["budget_bytes"]) == ("RLIMIT_DATA", limit_bytes)

    async with StateProducer(log, region="ams", name="filler") as states:
        for number in range(count):
            await (await states.put(f"vm-{number}", {"text": f"{number:08}" * 50_000}))
    await until(lambda: region.node.exit_code is not None, WAIT_S, "the node to exit")
    assert region.node.exit_code == 3
    assert "OutOfMemory: the node ran out of memory" in region.nodes[0].last_words()

    await region.stop_node()  # reaps the process
    await region.start_node()
    await shown(region.url, "/status", lambda status: status["entities"] == count)

    await region.stop_node()  # writes the snapshots that it then cannot load
    starting = asyncio.ensure_future(region.start_node())
    await until(lambda: region.nodes[0].is_running, WAIT_S, "the process")
    resource.prlimit(region.node.pid, resource.RLIMIT_DATA, (limit_bytes, limit_bytes))
    with pytest.raises(NodeError, match=r"OutOfMemory: .*$"):
        await starting
    assert region.node.exit_code == 3
