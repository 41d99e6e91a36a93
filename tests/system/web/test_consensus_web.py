"""Keys and locks over HTTP: two nodes of a region, a client, and `dwcp lock run`."""

import asyncio
import contextlib
import signal
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web

from connectors.embedded.host import LOOPBACK, free_port
from connectors.memory import MemoryCluster, MemoryLog
from connectors.producer import StateProducer
from dwcp.client.keys import ConflictError, Found, Keys
from schemas.consensus_errors import UnavailableError
from schemas.errors import NodeError
from streams import topics
from streams.consensus.agent import GroupAgent
from streams.consensus.io.topic import TopicLog
from streams.consensus.scopes import KeySpaces, Scope
from streams.state.io.replica import Replica
from streams.web.consensus import KeyRoutes
from streams.web.routes import errors_as_json
from streams.web.server.forwarding import Forwarder, Neighbours
from streams.web.state.global_keys import GlobalKeys
from tests.harness.waiting import pause_s, until

SCOPES = {"shared": Scope.GLOBAL, "host": Scope.LOCAL}


class Node:
    """A node's groups and HTTP API."""

    def __init__(self, number: int, log: MemoryLog, converging: GlobalKeys) -> None:
        self.port = free_port()
        self.url = f"http://{LOOPBACK}:{self.port}"
        self.agent = GroupAgent("regional-0", TopicLog(log, 0), f"node-{number}", self.url)
        groups = {Scope.REGIONAL: [self.agent]}
        app = web.Application(middlewares=[errors_as_json])
        KeyRoutes(KeySpaces(SCOPES, 1), groups, ["patients"]).add_to(app, converging)
        self._runner = web.AppRunner(app)

    async def start(self) -> None:
        self._task = asyncio.create_task(self.agent.run())
        await self._runner.setup()
        await web.TCPSite(self._runner, LOOPBACK, self.port).start()

    async def stop_leading(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    async def stop(self) -> None:
        await self.stop_leading()
        await self._runner.cleanup()


@pytest_asyncio.fixture
async def nodes() -> AsyncIterator[list[Node]]:
    """Two nodes, the first of which leads."""
    log = MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))
    settings = topics.TopicSettings()
    await log.create_topics(topics.topic_specs(settings) + topics.log_specs(1, 1))
    replica = Replica("eu-west", settings.partition_count, log)
    await replica.restore()
    async with StateProducer(log, region="eu-west", name="http") as producer:
        converging = GlobalKeys(replica, producer, Forwarder(Neighbours()))
        folding = asyncio.create_task(fold(log, replica))
        made = [Node(number, log, converging) for number in range(2)]
        await made[0].start()
        await until(lambda: made[0].agent.is_leader, 10, "a leader")
        await made[1].start()
        await until(lambda: bool(made[1].agent.leader_url), 10, "the other to know it")
        yield made
        await asyncio.gather(*(node.stop() for node in made))
        await converging.forwarder.close()
        folding.cancel()
        await asyncio.wait([folding])


async def fold(log: MemoryLog, replica: Replica) -> None:
    positions = dict.fromkeys(range(4), 0)
    async with contextlib.aclosing(log.tail(topics.STATE, positions)) as tail:
        async for ranges in tail:
            for part in ranges:
                for record in part.records:
                    await replica.fold_state(part.partition, record)


async def get(url: str) -> tuple[int, Any]:
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        return response.status, await response.json()


async def test_any_node_answers_and_the_leader_decides(nodes: list[Node]) -> None:
    async with Keys(nodes[0].url) as ours, Keys(nodes[1].url) as theirs:
        put = await theirs.put("jobs/a", {"n": 1}, expected=0)

        assert await ours.get("jobs/a") == put == Found({"n": 1}, put.version)
        assert (await ours.add("jobs/count", 2)).value == 2
        assert (await theirs.add("jobs/count", -5)).value == -3
        with pytest.raises(ConflictError) as refused:
            await theirs.put("jobs/a", 2, expected=0)
        assert refused.value.version == put.version
        with pytest.raises(NodeError, match="whole number"):
            await ours.add("jobs/a", 1)
        assert await ours.put("jobs/a", None) == await theirs.get("jobs/a") == Found(None, 0)


async def test_no_value_of_an_encrypted_key_space_gets_into_the_log(nodes: list[Node]) -> None:
    async with Keys(nodes[1].url) as keys:
        for write in (keys.put("patients/17", "ill"), keys.add("patients/17", 1)):
            with pytest.raises(NodeError, match=r"set consensus\.scopes\.patients to global"):
                await write
        assert await keys.put("patients/17", None) == Found(None, 0)


async def test_a_client_goes_on_with_another_node(nodes: list[Node]) -> None:
    gone = f"http://{LOOPBACK}:{free_port()}"
    async with Keys(f"{gone},{nodes[0].url}, {nodes[1].url}") as keys:
        assert (await keys.add("jobs/a", 1)).value == 1
        await nodes[0].stop_leading()
        assert (await keys.add("jobs/a", 1)).value == 2


async def test_what_cannot_be_promised_is_refused_or_says_its_age(nodes: list[Node]) -> None:
    async with Keys(nodes[1].url) as keys:
        await keys.put("jobs/a", 1)
    for node in nodes:
        await node.stop_leading()
    status, body = await get(f"{nodes[1].url}/kv/jobs/a")
    _, stale = await get(f"{nodes[1].url}/kv/jobs/a?stale=true")

    assert (status, body["error"]["reason"]) == (503, "Unavailable")
    assert stale["value"] == 1
    assert stale["age_s"] > 0
    assert (await get(f"{nodes[0].url}/kv/host/a"))[0] == 503


async def test_one_holder_at_a_time_with_a_growing_fence(nodes: list[Node]) -> None:
    async with Keys(nodes[0].url) as first, Keys(nodes[1].url) as second:
        async with first.lock("scheduler", holder="first") as held:
            with pytest.raises(UnavailableError, match="'first'"):
                async with second.lock("scheduler", wait_s=0.1):
                    pass
            (shown,) = (await get(f"{nodes[1].url}/consensus"))[1]["groups"]
            waiting = asyncio.create_task(fence_of(second))
        assert await waiting > held.fence

    assert shown["leader"].startswith("node-0/")
    assert [(lock["name"], lock["fence"]) for lock in shown["locks"]] == [
        ("locks/scheduler", held.fence)
    ]


async def fence_of(keys: Keys) -> int:
    async with keys.lock("scheduler") as held:
        return held.fence


async def test_who_waited_longer_than_the_lease_lasts_holds_the_lock_as_long(
    nodes: list[Node],
) -> None:
    async with Keys(nodes[0].url) as first, Keys(nodes[1].url) as second:

        async def hold() -> bool:
            async with second.lock("scheduler", ttl_s=1) as held:
                await pause_s(1.5)
                return held.lost.is_set()

        async with first.lock("scheduler"):
            waiting = asyncio.create_task(hold())
            await pause_s(1.5)
        assert not await waiting


async def test_a_forgotten_session_is_opened_anew(nodes: list[Node]) -> None:
    async with Keys(nodes[0].url) as keys:
        await keys.add("jobs/a", 1)
        nodes[0].agent._group.machine.sessions.clear()

        assert (await keys.add("jobs/a", 1)).value == 2


async def test_a_holder_learns_that_its_lock_is_lost(nodes: list[Node]) -> None:
    async with Keys(nodes[0].url) as keys, keys.lock("scheduler", ttl_s=0.6) as held:
        for node in nodes:
            await node.stop_leading()
        async with asyncio.timeout(5):
            await held.lost.wait()


async def test_global_keys_converge_and_promise_no_more(nodes: list[Node]) -> None:
    for node in nodes:
        await node.stop_leading()
    async with Keys(nodes[0].url) as keys:
        await keys.put("shared/a", [1])

        async def is_there() -> bool:
            return await keys.get("shared/a") == Found([1], 0)

        await until(is_there, 10, "the fold")
        with pytest.raises(NodeError, match="make it regional"):
            await keys.put("shared/a", 2, expected=7)
        await keys.put("shared/a", None)


@pytest.mark.parametrize(
    "body",
    [
        [],
        {},
        {"value": 1, "add": 1},
        {"value": 1, "ttl_ms": -1},
        {"value": 1, "expected": 1 << 80},
        {"value": "\ud800"},
        {"add": 0.5},
        {"add": 1 << 60},
        {"unknown": 1},
    ],
)
async def test_a_wrong_body_is_explained(nodes: list[Node], body: Any) -> None:
    url = f"{nodes[0].url}/kv/jobs/a"
    async with aiohttp.ClientSession() as session, session.post(url, json=body) as response:
        answer = await response.json()

    assert (response.status, answer["error"]["reason"]) == (400, "InvalidChange")


async def test_lock_run_exits_with_the_command_s_code_and_hands_it_the_fence(
    nodes: list[Node],
) -> None:
    command = ["-m", "dwcp", "lock", "run", "backup", "--url", nodes[1].url, "--"]
    script = 'echo "fence $DWCP_FENCE"; exit 7'
    process = await asyncio.create_subprocess_exec(
        sys.executable, *command, "sh", "-c", script, stdout=asyncio.subprocess.PIPE
    )
    written, _ = await process.communicate()

    assert process.returncode == 7
    assert int(written.split()[1]) > 0
    _, shown = await get(f"{nodes[0].url}/consensus")
    assert shown["groups"][0]["locks"] == []


def is_running(pid: int) -> bool:
    """Tell whether a process runs; one that has ended may still be there if nobody waits for it."""
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except FileNotFoundError:
        return False


async def test_nothing_that_a_command_started_outlives_its_lock(nodes: list[Node]) -> None:
    command = ["-m", "dwcp", "lock", "run", "backup", "--ttl-s", "6"]
    command += ["--url", nodes[0].url, "--"]
    script = "trap '' TERM; sleep 300 & echo $!; wait; wait"
    process = await asyncio.create_subprocess_exec(
        sys.executable, *command, "sh", "-c", script, stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    started = int(await process.stdout.readline())
    for _ in range(2):  # an impatient Ctrl-C frees no lock
        process.send_signal(signal.SIGINT)
    await process.wait()

    assert not is_running(started)
    _, shown = await get(f"{nodes[0].url}/consensus")
    assert shown["groups"][0]["locks"] == []
