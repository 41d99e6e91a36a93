"""The HTTP API of a node of a region in memory."""

import asyncio
import contextlib
import json
import socket
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from faust.sensors.monitor import Monitor
from prometheus_client import CollectorRegistry

from connectors.log import LogRecord, NewRecord
from connectors.producer import StateProducer
from schemas.ids import Version
from streams import topics
from streams.consensus.agent import GroupAgent
from streams.consensus.io.topic import TopicLog
from streams.consensus.scopes import KeySpaces, Scope
from streams.ownership.assignment import Owner
from streams.state.crdt.entity import Entity
from streams.state.records.replication import Origin, origin_headers
from streams.web.consensus import KeyRoutes
from streams.web.console import Console, ConsoleSettings, Sources
from streams.web.console.deadletters import add_dead_letters
from streams.web.console.entities import add_entities
from streams.web.metrics import StatusCollector
from streams.web.routes import add_routes
from streams.web.server.forwarding import Forwarder, Neighbours
from streams.web.state.global_keys import GlobalKeys
from streams.web.state.resuming import ResumableWatches
from streams.web.state.routes import StateRoutes
from tests.harness.clocks import Clock
from tests.harness.events import event
from tests.harness.memory_region import MemoryRegion, cancel, new_cluster
from tests.harness.waiting import until

BODY_BYTES_MAX = 200_000


class WebNode(contextlib.AsyncExitStack):
    """Has the routes of the state; more are added to `app` before it is entered.

    Args:
        region: Whose log and partitions it serves.
        neighbours: The nodes that it forwards to.
        is_folding: Whether it recovers the partitions and applies records; only one node does.
        merged: A `MergedTopic`, for watches with `from`.
        indexes: As `state.indexes`.
        body_bytes_max: Of a request.
        producer: Options of its `StateProducer`.
    """

    def __init__(
        self,
        region,
        neighbours=None,
        *,
        is_folding=True,
        merged=None,
        indexes=(),
        body_bytes_max=2 << 20,
        **producer,
    ):
        super().__init__()
        self.region, self.log, self.manager = region, region.log, region.manager
        self.neighbours, self._is_folding = neighbours or Neighbours(), is_folding
        self._socket = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = f"http://127.0.0.1:{self._socket.getsockname()[1]}"
        self.status = {"region": region.name}
        producer = {"name": "http", "clock_of": self.manager.view.staleness.clock} | producer
        self.producer = StateProducer(self.log, region=region.name, **producer)
        registry = CollectorRegistry()
        registry.register(StatusCollector(lambda: self.status))
        self.app = web.Application(client_max_size=body_bytes_max)
        add_routes(self.app, lambda: self.status, registry, self.neighbours.residency)
        self.routes = StateRoutes(self.manager, self.producer, Forwarder(self.neighbours), indexes)
        if merged is not None:
            parts = self.log, self.manager.view, self.routes.forwarder, merged.to_json
            self.routes.resumable = ResumableWatches(*parts)
        self.routes.add_to(self.app)

    async def __aenter__(self):
        if self._is_folding:
            await self.manager.recover_all()
            await self.enter_async_context(self.region.folding())
        await self.enter_async_context(self.producer)
        self.push_async_callback(self.routes.forwarder.close)
        server = TestServer(self.app, socket_factory=lambda *_: self._socket)
        self.client = await self.enter_async_context(TestClient(server))
        return self

    def spawn(self, work):
        task = asyncio.ensure_future(work)
        self.push_async_callback(cancel, task)
        return task

    def add_console(self, status, urls, *, mirror=None, kafka_ui="", modules_off=()):
        faust = SimpleNamespace(monitor=Monitor(), agents={})
        sources = Sources(faust, self.region.name, lambda: status, mirror)
        sources.watchers = self.manager.view.watchers
        add_entities(self.app, self.manager.view, self.routes.search, self.neighbours)
        add_dead_letters(self.app, self.region.name, self.log)
        settings = ConsoleSettings(urls, kafka_ui, 3_600, modules_off)
        Console(sources, self.neighbours, settings).add_to(self.app)

    async def join_group(self, name, scopes, encrypted=()):
        """Serve keys and locks, and wait until the region's group has a leader."""
        await self.log.create_topics(topics.log_specs(1, 1))
        self.agent = agent = GroupAgent("regional-0", TopicLog(self.log, 0), name, self.url, scopes)
        self.keys = KeyRoutes(KeySpaces(scopes, 1), {Scope.REGIONAL: [agent]}, encrypted)
        self.entities = GlobalKeys(self.manager, self.routes.writer, self.routes.forwarder)
        self.keys.add_to(self.app, self.entities)
        self._leading = self.spawn(agent.run())
        await until(lambda: agent.is_leader or bool(agent.leader_url), 60, "a leader")

    async def leave_group(self):
        await cancel(self._leading)

    async def get(self, path):
        async with self.client.get(path) as response:
            return response.status, await _json_of(response)

    async def read(self, path):
        status, body = await self.get(path)
        assert status == 200, body
        return body

    async def post(self, path, body=None, headers=None):
        async with self.client.post(path, json=body, headers=headers) as response:
            return response.status, await _json_of(response)

    async def lines(self, path):
        async with self.client.get(path) as response:
            assert (response.status, response.content_type) == (200, "application/x-ndjson")
            return [json.loads(line) for line in (await response.text()).splitlines()]

    async def write(self, *changes):
        """Post changes and wait until they are folded."""
        status, body = await self.post("/state", {"changes": changes})
        assert status == 200
        await until(lambda: all(map(self._is_folded, body["stored"])), 60, "the fold")
        return body["stored"]

    def _is_folded(self, dot):
        vector = self.manager.view.store.partitions[dot["partition"]].vector
        return vector.get(self.region.name, 0) > dot["offset"]


async def _json_of(response):
    assert response.content_type == "application/json"
    return await response.json()


async def hear(node, offset, change, ago_s=0.0):
    """Let a change of region `us-east` arrive."""
    partition = node.manager.view.store.partition_of(change["entity_id"])
    time_ms = Clock(round(-ago_s * 1_000))()
    headers = origin_headers(Origin("us-east", partition, offset))
    moved = event({**change, "origin_region": "us-east"})
    new = NewRecord(None, moved, headers, time_ms)
    (at,) = await node.log.append(topics.REPLICA, partition, [new])
    await node.manager.apply(
        topics.REPLICA, partition, [LogRecord(at, time_ms, None, moved, headers)]
    )


def put(entity, document, kind="vm"):
    return {"entity": entity, "type": kind, "document": document}


def entity(name, document):
    made = Entity(name, 0)
    made.put(document, Version(1, "eu-west", 0, 0))
    return made


@pytest.fixture
async def node():
    async with WebNode(MemoryRegion("eu-west"), body_bytes_max=BODY_BYTES_MAX) as node:
        yield node


@pytest.fixture
async def two_nodes():
    """Two nodes of a region: the first holds the even partitions, the second the odd ones."""
    cluster, owners, nodes = new_cluster(limits={topics.STATE: 100_000}), {}, []
    async with contextlib.AsyncExitStack() as stack:
        for number in range(2):
            name, region = f"node-{number}", MemoryRegion("eu-west", cluster)
            region.partitions = region.partitions[number::2]
            await region.manager.recover_all(region.partitions)
            await stack.enter_async_context(region.folding())
            node = WebNode(region, Neighbours(name, lambda: owners), is_folding=False, name=name)
            nodes.append(await stack.enter_async_context(node))
            owners.update(dict.fromkeys(region.partitions, Owner(name, node.url)))
        yield nodes


@pytest.fixture
async def nodes():
    """Two nodes that serve keys and locks; the first one leads."""
    region, scopes = MemoryRegion("eu-west"), {"shared": Scope.GLOBAL, "host": Scope.LOCAL}
    nodes = [WebNode(region), WebNode(region, is_folding=False)]
    for number, node in enumerate(nodes):
        await node.join_group(f"node-{number}", scopes, ["patients"])
    async with nodes[0], nodes[1]:
        yield nodes
