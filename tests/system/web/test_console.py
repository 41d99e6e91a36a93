"""The console's routes over a log in memory: entities, versions, dead letters, description."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from faust.sensors.monitor import Monitor
from prometheus_client import CollectorRegistry

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from connectors.producer import StateProducer
from connectors.regions import claim_region
from schemas.clocks import pack_stamp
from schemas.registry import encode_event
from streams import topics
from streams.node import Gossip
from streams.replication import Origin, origin_headers
from streams.state.io.replica import Replica
from streams.web.console import Console, ConsoleSettings, Sources
from streams.web.routes import Routes
from streams.web.server.access import Access, AccessSettings
from streams.web.server.forwarding import Neighbours
from tests.harness.console import status
from tests.harness.waiting import until

REGION = "east"


class Node:
    """A node's whole web application over a log in memory, its topics folded."""

    def __init__(self) -> None:
        cluster = MemoryCluster(lambda: time.time_ns() // 1_000_000)
        self.log = MemoryLog(cluster)
        self.replica = Replica(REGION, 1, self.log)
        self.app = web.Application()
        self.client: Any = None

    async def get(self, path: str) -> Any:
        async with self.client.get(path) as answer:
            assert answer.status == 200, await answer.text()
            return await answer.json()

    async def post(self, path: str, body: Any = None) -> tuple[int, Any]:
        async with self.client.post(path, json=body) as answer:
            return answer.status, await answer.json()

    async def fold(self, topic: str) -> None:
        fold = self.replica.fold_state if topic == topics.STATE else self.replica.fold_replica
        async with contextlib.aclosing(self.log.tail(topic, {0: 0})) as tail:
            async for ranges in tail:
                for record in (record for part in ranges for record in part.records):
                    await fold(0, record)

    async def put(self, entity: str, document: Any) -> None:
        """Write an entity and wait until it is folded."""
        _, answer = await self.post(
            "/state", {"entity": entity, "type": "vm", "document": document}
        )
        offset = answer["stored"][0]["offset"]
        vector = self.replica.store.partitions[0].vector
        await until(lambda: vector.get(REGION, 0) > offset, 5, "the fold")


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    node = Node()
    await node.log.create_topics(topics.topic_specs(topics.TopicSettings(partition_count=1)))
    await claim_region(node.log, REGION)
    await node.replica.restore()
    app, replica = node.app, node.replica
    faust = SimpleNamespace(monitor=Monitor(), agents={})
    sources = Sources(faust, replica, node.log, Gossip(replica.store), [], lambda: status(5, 5))
    settings = ConsoleSettings({}, "http://127.0.0.1:1", 3_600)
    await claim_region(node.log, REGION)
    async with StateProducer(node.log, region=REGION, name="http") as producer:
        Routes(replica, producer, dict, dict, CollectorRegistry()).add_to(app)
        Console(sources, Neighbours("east-1"), settings).add_to(app)
        Access(AccessSettings("test", {}), lambda _: None).add_to(app)
        folds = [asyncio.ensure_future(node.fold(t)) for t in (topics.STATE, topics.REPLICA)]
        async with TestClient(TestServer(app)) as node.client:
            yield node
        for fold in folds:
            fold.cancel()
        await asyncio.gather(*folds, return_exceptions=True)


async def test_the_frame_names_every_page_and_serves_no_other_file(node: Node) -> None:
    async with node.client.get("/", headers={"Accept": "text/html"}) as answer:
        text = await answer.text()
    async with node.client.get("/console/pages/overview.js") as answer:
        assert (answer.status, answer.content_type) == (200, "text/javascript")
    for path in ("/console/routes.py", "/console/../access.py", "/console/%2e%2e/access.py"):
        async with node.client.get(path) as answer:
            assert answer.status == 404

    pages = "agents consensus deadletters events groups links overview placement state topics"
    assert f'data-pages="{pages}"' in text


async def test_entities_are_found_page_by_page(node: Node) -> None:
    for i in range(5):
        await node.put(f"vm-{i}", {"i": i})
    await node.put("pod-1", {})

    first = await node.get("/entities?search=vm-&limit=3")
    second = await node.get(f"/entities?search=vm-&limit=3&page={first['next']}")

    found = [one["entity"] for one in first["entities"] + second["entities"]]
    assert found == [f"vm-{i}" for i in range(5)]
    assert second["next"] is None
    assert first["entities"][0]["region"] == REGION
    async with node.client.get("/entities?page=nonsense") as answer:
        assert answer.status == 400


async def test_a_dead_letter_is_shown_and_replayed_once_its_reason_is_gone(node: Node) -> None:
    ahead = {
        "change_id": "http/1",
        "entity_id": "late",
        "entity_type": "vm",
        "operation": "put",
        "document": '{"is":"well"}',
        "deltas": [],
        "hybrid_timestamp": pack_stamp(time.time_ns() // 1_000_000 + 1_500),
        "origin_region": REGION,
    }
    batch = {"producer": "http", "changes": [ahead | {"hybrid_timestamp": None}, ahead]}
    await node.log.append(topics.STATE, 0, [NewRecord(b"late", encode_event("StateBatch", batch))])
    await until(lambda: bool(node.replica.letters.written), 5, "the dead letter")

    (letter,) = (await node.get("/deadletters"))["letters"]
    path = f"/deadletters/{letter['number']}"
    whole = await node.get(path)
    status_, plan = await node.post(f"{path}/replay?dry_run=true")
    end = (await node.log.end_offsets(topics.STATE))[0]

    assert (letter["reason"], letter["change_index"]) == ("ClockAhead", 1)
    assert '{"is":"well"}' in str(whole["event"])
    assert (status_, plan) == (200, {"changes": 1, "is_dry_run": True})
    assert end == 1, "a dry run writes nothing"

    assert await node.post(f"{path}/replay") == (200, {"changes": 1})
    await until(lambda: node.replica.store.get("late") is not None, 5, "the change")
    assert (await node.get("/deadletters"))["letters"] == []


async def test_what_another_region_wrote_is_not_replayed_here(node: Node) -> None:
    headers = origin_headers(Origin("west", 0, 0))
    await node.log.append(topics.REPLICA, 0, [NewRecord(None, b"poison", headers)])
    await until(lambda: bool(node.replica.letters.written), 5, "the dead letter")

    code, answer = await node.post("/deadletters/0/replay")

    assert code == 400
    assert "replay it there" in answer["error"]["message"]


async def test_a_dry_run_checks_a_change_and_stores_nothing(node: Node) -> None:
    good = await node.post("/state?dry_run=true", {"entity": "a", "document": {}})
    bad = await node.post("/state?dry_run=true", {"entity": "a", "document": 1})

    assert good == (200, {"stored": [], "is_dry_run": True})
    assert bad[0] == 400
    assert (await node.log.end_offsets(topics.STATE))[0] == 0


async def test_the_overview_and_the_agents_answer_alone(node: Node) -> None:
    overview = await node.get("/overview")
    (agents,) = (await node.get("/stats"))["nodes"]
    history = await node.get("/history?from=east&to=west")

    assert [link["to"] for link in overview["links"]] == ["west"]
    assert agents["node"] == "east-1"
    assert history["east"]["behind_records"] == [0]
    async with node.client.get("/history?from=east&to=nowhere") as answer:
        assert answer.status == 400
