"""`dwcp erase` says what it could not erase, and fails then."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from click.testing import CliRunner
from prometheus_client import CollectorRegistry

from connectors.encryption import Encryption
from connectors.jwe import Key
from connectors.memory import MemoryCluster, MemoryLog
from connectors.producer import StateProducer
from dwcp.cli.erase import erase
from streams import topics
from streams.clear_text.io.search import RemainsSearch
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.io.queries import Queries
from streams.state.io.replica import Replica
from streams.web import remains
from streams.web.keys import add_routes
from streams.web.routes import Routes
from tests.harness.waiting import until
from tests.system.web.test_web import fold

SUBJECT = "patients/17"


class Region:
    """One region's log, state and keys, and what its node says of other regions."""

    def __init__(self) -> None:
        self.log = MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))
        self.replica = Replica("eu", 4, self.log)
        self.peers: list[dict[str, Any]] = []

    async def post(self, client: Any, change: dict[str, Any]) -> None:
        async with client.post("/state", json={"entity": SUBJECT, **change}) as answer:
            (dot,) = (await answer.json())["stored"]
        vector = self.replica.store.partitions[dot["partition"]].vector
        await until(lambda: vector.get("eu", 0) > dot["offset"], 5, "the fold")

    async def erase(self, encryption: Encryption | None, *changes: dict[str, Any]) -> Any:
        """Post changes at a node, let the command run there; return exit code and report."""

        async def federation(_: web.Request) -> web.Response:
            return web.json_response({"peers": self.peers})

        async def mirror(_: web.Request) -> web.Response:
            return web.json_response({"topics": []})

        app = web.Application()
        app.router.add_get("/federation", federation)
        app.router.add_get("/mirror", mirror)
        add_routes(app, encryption, self.log, 168)
        search = RemainsSearch(
            "eu", self.log, Mirror(MirrorSettings("eu", (), 4), self.log), Queries()
        )
        remains.add_routes(app, search, list)
        async with StateProducer(self.log, region="eu", name="x", encryption=encryption) as states:
            Routes(self.replica, states, dict, dict, CollectorRegistry()).add_to(app)
            async with TestClient(TestServer(app)) as client:
                for change in changes:
                    await self.post(client, change)
                url = str(client.make_url("")).rstrip("/")
                line = [SUBJECT, "--wait-s", "0", "--json", "--url", url]
                done = await asyncio.to_thread(CliRunner().invoke, erase, line)
        return done.exit_code, json.loads(done.stdout.splitlines()[-1])


@pytest.fixture
async def region() -> AsyncIterator[Region]:
    region = Region()
    await region.log.create_topics(topics.topic_specs(topics.TopicSettings()))
    await region.replica.restore()
    folding = asyncio.ensure_future(fold(region.log, region.replica))
    yield region
    folding.cancel()
    await asyncio.gather(folding, return_exceptions=True)


async def test_a_node_without_keys_erases_nothing_that_is_encrypted(region: Region) -> None:
    document = {"document": {"name": "Ann"}}
    async with Encryption(region.log, lambda: [Key("m", bytes(32))], ["patients"]) as encryption:
        async with StateProducer(
            region.log, region="eu", name="y", encryption=encryption
        ) as states:
            await (await states.put(SUBJECT, document))
        code, report = await region.erase(None)
        assert (code, "has no encryption.keys" in report["error"]["message"]) == (3, True)

        code, report = await region.erase(encryption)
    assert (code, report["entities"], report["keys"]) == (0, 1, 1)


async def test_counters_sets_and_concurrent_values_are_named_until_they_are_empty(
    region: Region,
) -> None:
    fields = {"add": {"/n": 2}, "insert": {"/tags": ["ill"]}, "concurrent": {"/by": "ann"}}
    code, report = await region.erase(None, fields, {"document": {"name": "Ann"}})
    assert (code, report["keys"]) == (1, None)
    assert report["left"] == [
        {"entity": SUBJECT, "merged": {"/n": 2, "/tags": ["ill"], "/by": ["ann"]}}
    ]

    nothing = {"add": {"/n": -2}, "discard": {"/tags": ["ill"]}, "concurrent": {"/by": None}}
    code, report = await region.erase(None, nothing)
    assert (code, report["left"]) == (1, [])  # the old records were never encrypted
    assert [row["topic"] for row in report["readable"]] == [topics.STATE]


async def test_a_region_that_left_is_waited_for_and_one_that_was_evicted_is_not(
    region: Region,
) -> None:
    up, states = {"state": "up"}, ("linked", "left", "evicted")
    region.peers = [{"region": state, "state": state, "links": []} for state in states]
    region.peers[0]["links"] = [up]

    assert (await region.erase(None))[1]["waiting"] == ["left"]
