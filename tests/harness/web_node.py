"""Real nodes for tests of the HTTP API: in virtual time, or on real sockets in `tests/system`."""

import asyncio
import contextlib
import json
from functools import cached_property
from unittest.mock import patch

import aiohttp
import pytest

from connectors.log import LogRecord, NewRecord
from connectors.producer import StateProducer
from dwcp.config.encryption import add_master_key
from schemas.ids import Version
from schemas.partitioning import partition_of
from streams import topics
from streams.consensus.scopes import Scope
from streams.state.crdt.entity import Entity
from streams.state.partitions.owning.maintenance import Maintenance
from streams.state.records.replication import Origin, origin_headers
from streams.web.server.guard import Guard
from tests.harness.clocks import Clock
from tests.harness.events import event
from tests.harness.memory_region import cancel, new_cluster
from tests.harness.simulated.nodes.node import Node
from tests.harness.simulated.nodes.on_sockets import SocketNode, SocketRegion, SocketWorld
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, OFF, Region, World
from tests.harness.virtual_time import VirtualTimeLoop
from tests.harness.waiting import pause_s, until

ON = {"enabled": True}
SCOPES = {"shared": "global", "host": "local"}


class WebNode(Node):
    @cached_property
    def client(self):
        """An aiohttp session that takes paths."""
        connector = aiohttp.TCPConnector(limit=0)
        return aiohttp.ClientSession(self.url, connector=connector)

    @cached_property
    def maintenance(self):
        """Does the work of `Timers.STATE`, when a test says so."""
        return Maintenance(self.manager)

    @property
    def producer(self):
        return self.module("state").producer

    @property
    def routes(self):
        """Its `StateRoutes`."""
        return self.module("state")._routes

    @property
    def connections(self):
        return self.app.web._runner.server.connections

    @property
    def agent(self):
        """Its member of the regional consensus group."""
        return self.module("consensus")._groups[Scope.REGIONAL][0]

    async def request(self, method, path, **options):
        """Keep the connection, which costs less."""
        async with self.client.request(method, path, **options) as response:
            assert response.content_type == "application/json", await response.text()
            return response.status, await response.json()

    async def write(self, *changes):
        """Post changes and wait until they are applied."""
        status, body = await self.post("/state", {"changes": changes})
        assert status == 200, body
        await until(lambda: all(map(self._is_applied, body["stored"])), 60, "the changes")
        return body["stored"]

    def _is_applied(self, dot):
        store = self.region.owner(dot["partition"]).manager.view.store
        return store.partitions[dot["partition"]].vector.get(self.region.name, 0) > dot["offset"]


class StateRegion(Region):
    """A region whose state partitions a test looks into, and moves."""

    node_class = WebNode

    def partition_of(self, entity_id):
        return self.node.manager.view.store.partition_of(entity_id)

    def owner(self, partition):
        return next(node for node in self.group.nodes if partition in node.manager.assigned)

    def other(self, partition):
        return next(node for node in self.nodes if node is not self.owner(partition))

    def stored(self, topic, partition=0):
        start, end = self.cluster.offsets(topic)[partition]
        return self.cluster.read(topic, partition, start, end).records

    def count(self, topic):
        return sum(len(self.stored(topic, p)) for p in range(len(self.cluster.offsets(topic))))

    def shown(self, entity_id):
        entity = self.owner(self.partition_of(entity_id)).manager.view.store.get(entity_id)
        return None if entity is None else entity.materialise()

    def place(self, *shares):
        """Give each host its partitions."""
        self.group.place({f"{self.name}-{slot}": share for slot, share in enumerate(shares)})

    async def document(self, entity_id):
        await pause_s(0.1)
        status, body = await self.owner(self.partition_of(entity_id)).get(f"/state/{entity_id}")
        assert status in (200, 404), body
        return body.get("document")

    async def produce(self, change):
        """Write as a Kafka producer does."""
        record = NewRecord(change["entity"].encode(), json.dumps(change).encode())
        await self.open_log().append(topics.STATE, self.partition_of(change["entity"]), [record])

    async def log_before_switch(self, *changes):
        """Leave what 0.8.0 has logged under merge rules 1, before the first node starts.

        A change is in the form of `POST /state`, or of the log.
        """
        count = self.settings["state"]["partition_count"]
        log = self.open_log()
        specs = topics.topic_specs(topics.TopicSettings(count))
        await log.create_topics([s for s in specs if s.name in (topics.STATE, topics.REGION)])
        async with StateProducer(log, region=self.name, name="earlier") as producer:
            for written in changes:
                change = producer.draft(written) if "entity" in written else written
                record = NewRecord(change["entity_id"].encode(), event(change))
                await log.append(topics.STATE, partition_of(change["entity_id"], count), [record])
                await pause_s(0.01)

    async def move(self, partition, *, with_snapshot=False, leaves_zombie=False):
        """Rebalance a region of two nodes. A zombie never hears from its group again."""
        previous, successor = self.owner(partition), self.other(partition)
        if with_snapshot:
            await previous.manager.get(partition).snapshot()
        self.place(*(node.manager.assigned ^ {partition} for node in self.nodes))
        if leaves_zombie:
            previous.on_call = self._hold_group_requests
            self.group.expel(previous)
        await until(lambda: partition in successor.manager.announced, 60, "the new owner")

    async def restart(self, **sections):
        """Stop and start all nodes; return the first."""
        await self.stop()
        self.configure(**sections)
        await self.start()
        return self.node

    async def elected(self):
        """Return the leader of the regional consensus group, once all nodes know it."""
        agents = [node.agent for node in self.nodes]
        await until(lambda: all(a.is_leader or a.leader_url for a in agents), 60, "a leader")
        await until(lambda: any(agent.is_leader for agent in agents), 60, "a running leader")
        return next(node for node in self.nodes if node.agent.is_leader)

    async def _hold_group_requests(self, call):
        if call.name.startswith("group."):
            await until(lambda: self.world.has_ended, 3_600, "the end of the world")


class WebWorld(World):
    region_class = StateRegion

    def spawn(self, work):
        """Run a client until the world ends, and then raise what it has failed with."""
        task = asyncio.ensure_future(work)
        self.push_async_callback(cancel, task)
        return task

    async def _end(self):
        for node in self.lives:
            if "client" in vars(node):
                await node.client.close()
        await super()._end()


class _WebNodeOnSockets(WebNode, SocketNode):
    pass


class _RegionOnSockets(StateRegion, SocketRegion):
    node_class = _WebNodeOnSockets


class _WorldOnSockets(WebWorld, SocketWorld):
    region_class = _RegionOnSockets


def web_world(names=(), rare=Timers.ALL, **options):
    """Return a world of `LEAN` nodes that suits the running loop."""
    is_virtual = isinstance(asyncio.get_running_loop(), VirtualTimeLoop)
    world_class = WebWorld if is_virtual else _WorldOnSockets
    return world_class(names, settings=LEAN, rare=rare, **options)


@contextlib.asynccontextmanager
async def one_region(name="eu-west", cluster=None, *, shares=(), rare=Timers.ALL, **sections):
    """Run a node for each of `shares`, or a single one; `sections` are those of their file."""
    async with web_world(rare=rare) as world:
        region = world.add_region(name, len(shares) or 1, cluster)
        region.configure(**sections)
        region.place(*shares)
        await region.start()
        yield region


@contextlib.asynccontextmanager
async def one_node(*arguments, **options):
    async with one_region(*arguments, **options) as region:
        yield region.node


def silent_peers(*names):
    """Return the settings for peers that no link reaches."""
    return {"peers": dict.fromkeys(names, "127.0.0.1:1"), "link": OFF}


def encrypted(folder, *key_spaces):
    """Return the settings for encryption, with a master key in `folder`."""
    if not (path := folder / "keys.json").exists():
        add_master_key(path)
    return {"encryption": {"keys": path, "key_spaces": key_spaces}, "mirror": ON}


def added_middleware(middleware, *, is_outermost=True):
    """Return a context manager within which starting nodes get one more middleware."""
    add_to = Guard.add_to

    def add_both(guard, server):
        add_to(guard, server)
        middlewares = server.web_app.middlewares
        middlewares.insert(0 if is_outermost else len(middlewares), middleware)

    return patch.object(Guard, "add_to", add_both)


async def hear(node, offset, change, ago_s=0.0, *, is_switched=True):
    """Let a change of region `us-east` arrive. Unless it `is_switched`, that still runs 0.8.0."""
    partition = node.manager.view.store.partition_of(change["entity_id"])
    if is_switched:
        node.manager.view.store.partitions[partition].note_switches({"us-east": -1})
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
    async with one_node() as node:
        yield node


@pytest.fixture
async def two_nodes():
    """Two nodes of a region: the first holds the even partitions, the second the odd ones."""
    cluster = new_cluster(limits={topics.STATE: 100_000})
    async with one_region(cluster=cluster, shares=[(0, 2), (1, 3)]) as region:
        yield region.nodes


@pytest.fixture
async def leader():
    """One node that also serves keys and locks."""
    async with one_region(consensus=ON | {"scopes": SCOPES}) as region:
        yield await region.elected()


@pytest.fixture
async def nodes():
    """Two nodes that serve keys and locks; the first one leads."""
    sections = {"consensus": ON | {"scopes": SCOPES}, "state": {"partition_count": 1}}
    async with one_region(shares=[(0,), ()], **sections) as region:
        leader = await region.elected()
        yield sorted(region.nodes, key=lambda node: node is not leader)
