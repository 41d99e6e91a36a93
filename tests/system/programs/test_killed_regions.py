"""A region of `dwcp up` is killed and restarted, and the others go on."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import psutil
import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.process import GuardedProcess
from connectors.embedded.registry import EmbeddedRegistry
from dwcp import local
from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.node import NodeProcess
from dwcp.demo.registries import Registries
from schemas.errors import NodeError, PortInUseError
from streams.web.console.demo import add_demo
from streams.web.server.access import Access, AccessSettings
from streams.web.server.dispatcher import dispatcher_of
from tests.harness.cli import typed
from tests.harness.waiting import until

KILLED = 128 + signal.SIGKILL
KILL_EAST = {"region": "east", "is_killed": True}
RESTART_EAST = {"region": "east", "is_killed": False}


@pytest.fixture
def stand_ins(monkeypatch):
    """Brokers, registries and nodes are `sleep`. A node is ready once `ready` is set."""
    made = SimpleNamespace(processes=[], ready=asyncio.Event(), error=None)
    made.ready.set()

    async def spawn(folder):
        process = await GuardedProcess.start(["sleep", "600"])
        made.processes.append((folder.parent.name, process))
        return process

    async def start_broker(broker):
        broker._process = await spawn(broker.data_dir)

    async def start_registry(registry):
        registry.process = await spawn(registry.folder)

    async def start_node(node, _config):
        if made.error:
            raise made.error
        node._process = await spawn(node.folder)
        await made.ready.wait()

    async def nobody(*_):
        return []

    monkeypatch.setattr(KafkaBroker, "start", start_broker)
    monkeypatch.setattr(EmbeddedRegistry, "start", start_registry)
    monkeypatch.setattr(NodeProcess, "start", start_node)
    monkeypatch.setattr(local, "down_regions", nobody)
    made.codes = lambda name: [one.exit_code for region, one in made.processes if region == name]
    return made


@contextlib.asynccontextmanager
async def started(folder, **settings):
    cluster = DemoCluster(ClusterSettings(["east", "west"], folder, is_plain=True, **settings))
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()


@pytest.fixture
async def cluster(stand_ins, tmp_path, monkeypatch):  # noqa: ARG001 - it needs them
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    async with started(
        tmp_path, is_killable=True, registries=Registries(is_embedded=True)
    ) as cluster:
        rows = [{"region": name, "url": url, "bootstrap": ""} for name, url in cluster.urls.items()]
        found = {"regions": rows, "control": cluster.control_url}
        monkeypatch.setattr(local, "find_local", lambda _: dict(found))
        yield cluster


async def states(url, path="/regions"):
    return [row["state"] for row in (await get_json(url, path))["regions"]]


async def test_only_the_named_region_is_killed_and_restarted_once(cluster, stand_ins):
    for _ in range(2):
        killed = await typed("down --kill east --json")
        assert json.loads(killed.stdout)["killed"] == ["east"]
        assert stand_ins.codes("east") == [KILLED] * 3
    assert await states(cluster.control_url) == ["down", "running"]

    assert "restarted east" in (await typed("up")).stdout
    assert "restarted" not in (await typed("up")).stdout
    assert stand_ins.codes("east") == [KILLED] * 3 + [None] * 3
    assert stand_ins.codes("west") == [None] * 3


async def test_up_restarts_only_the_regions_that_it_names(cluster):
    await typed("down --kill east --kill west")

    answer = json.loads((await typed("up --regions west --json")).stdout)

    assert [row["region"] for row in answer["regions"]] == ["west"]
    assert await states(cluster.control_url) == ["down", "running"]


async def test_wrong_requests_kill_nothing(cluster, stand_ins):
    assert "east, west" in (await typed("down --kill east --kill wets")).output
    assert "either" in (await typed("down --kill east --delete")).output
    for body, text in [({"region": ["east"]}, "east, west"), ({"region": "east"}, "is_killed")]:
        with pytest.raises(NodeError, match=text):
            await post_json(cluster.control_url, "/regions", body)
    assert stand_ins.codes("east") == [None] * 3


async def test_a_start_is_not_doubled_and_ends_with_a_kill_or_a_stop(cluster, stand_ins):
    async def begin_restart(process_count):
        for _ in range(2):
            await post_json(cluster.control_url, "/regions", RESTART_EAST)
        await until(lambda: len(stand_ins.codes("east")) == process_count, 30, "the processes")
        assert await states(cluster.control_url) == ["starting", "running"]

    stand_ins.ready.clear()
    await post_json(cluster.control_url, "/regions", KILL_EAST)
    await begin_restart(6)
    await post_json(cluster.control_url, "/regions", KILL_EAST)
    assert stand_ins.codes("east") == [KILLED] * 6
    assert await states(cluster.control_url) == ["down", "running"]

    await begin_restart(9)
    await cluster.stop()
    assert None not in stand_ins.codes("east")


async def test_a_failed_restart_says_why_and_can_be_repeated(cluster, stand_ins):
    cluster.regions["east"].kill_node()  # as by hand: its broker lives on
    await cluster.regions["east"].node.wait()
    stand_ins.error = PortInUseError("port 6066 is taken")

    failed = await typed("up")

    assert failed.exit_code == 3
    assert "east did not restart: port 6066 is taken" in failed.output
    assert None not in stand_ins.codes("east")
    stand_ins.error = None
    assert "restarted east" in (await typed("up")).stdout


async def test_pages_of_elsewhere_cannot_kill(cluster, stand_ins):
    app = web.Application()
    dispatcher_of(app).access = Access(AccessSettings("demo", {}))
    add_demo(app, cluster.control_url)
    async with TestClient(TestServer(app)) as node:
        for url in (node.make_url("/demo/regions"), f"{cluster.control_url}/regions"):
            for headers in ({"Origin": "http://eu.example.com"}, {"Host": "eu.example.com"}):
                async with node.session.post(url, json=KILL_EAST, headers=headers) as answer:
                    assert answer.status == 403
        assert stand_ins.codes("east") == [None] * 3

        assert (await node.post("/demo/regions", json=KILL_EAST)).ok
    assert stand_ins.codes("east") == [KILLED] * 3


async def test_regions_of_a_demo_or_a_fixture_cannot_be_killed(stand_ins, tmp_path):
    async with started(tmp_path) as cluster:
        with pytest.raises(NodeError, match="only the regions of `dwcp up`"):
            await post_json(cluster.control_url, "/regions", KILL_EAST)
        assert stand_ins.codes("east") == [None] * 2


@pytest.mark.long("the tests above, with stand-ins for brokers and nodes")
async def test_a_killed_region_returns_with_its_data_and_ports(tmp_path):
    def dwcp(line):
        command = [sys.executable, "-m", "dwcp", *line.split()]
        variables = os.environ | {"XDG_DATA_HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)}
        return subprocess.run(command, env=variables, stdout=subprocess.PIPE, check=True).stdout

    def processes():
        background = psutil.Process(local.find_local(tmp_path / "dwcp" / "local")["pid"])
        return set(background.children(recursive=True))

    try:
        first = json.loads(dwcp("up --regions east,west --json"))
        west_url = first["regions"][1]["url"]
        dwcp("state patch vm-1 /power=on --region east")
        before = processes()

        dwcp("down --kill east")
        survivors = processes()
        assert len(survivors) * 2 == len(before)
        assert await states(west_url, "/demo/regions") == ["down", "running"]
        dwcp("state patch vm-2 /power=off --region west")

        assert json.loads(dwcp("up --json")) == first
        assert survivors < processes()
        assert b'"on"' in dwcp("state get vm-1 --region east")
        await until(lambda: b'"off"' in dwcp("state dump --region east"), 60, "vm-2")
        dwcp("down --kill west")
        last = processes()
    finally:
        dwcp("down")
    assert not any(process.is_running() for process in last)
