"""Regions in memory whose nodes serve the real console and mirror routes on loopback."""

import asyncio
import contextlib
import random
import time
from types import SimpleNamespace

from aiohttp import web
from aiohttp.test_utils import TestServer
from faust.sensors.monitor import Monitor
from prometheus_client import CollectorRegistry

from connectors.embedded.host import free_port
from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from connectors.producer import StateProducer
from streams import topics
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.node import Gossip
from streams.ownership.assignment import CAPABILITIES, MIRROR, Assignment, Owner, Share
from streams.state.io.replica import Replica
from streams.web.console import Console, ConsoleSettings, Sources
from streams.web.mirror import add_routes
from streams.web.modules import add_off_routes
from streams.web.routes import Routes
from streams.web.server.forwarding import Neighbours
from tests.harness.console import status
from tests.harness.simulated.mirror import SLOTS, session


class Node:
    """One node; `mirror` is None if it does not run it."""

    def __init__(self, name, region, mirror):
        self.name, self.region, self.mirror = name, region, mirror
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.running = contextlib.AsyncExitStack()

    def spawn(self, work):
        task = asyncio.ensure_future(work)
        self.running.push_async_callback(asyncio.wait, [task])
        self.running.callback(task.cancel)


class Regions:
    """`east` has one node. `west` has two that share the mirror, and a third without it."""

    def __init__(self):
        self.kafka = {name: MemoryCluster(wall_ms) for name in ("east", "west")}
        self.east = self.kafka["east"]
        for cluster in self.kafka.values():
            for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
                cluster.create(spec)
        self.source = self._node("east-1", "east", "west", 0, 1)
        self.targets = [self._node(f"west-{n + 1}", "west", "east", n, 2) for n in range(2)]
        self.bystander = Node("west-3", "west", None)
        self.nodes = [self.source, *self.targets, self.bystander]
        self.link = Node("link", "", None)

    async def __aenter__(self):
        for node in self.nodes:
            await self._start(node)
        for target in self.targets:
            for pair in ((self.source, target), (target, self.source)):
                one, other = (node.mirror for node in pair)
                self.link.spawn(session(random.Random(1), one, other, one.slots, is_calm=True))
        return self

    async def __aexit__(self, *_):
        for node in (self.link, *self.nodes):
            await node.running.aclose()

    def write(self, topic, partition, count):
        for _ in range(count):
            self.east.append(topic, partition, NewRecord(b"key", b"value"))
        self.east.appended.set()

    def _node(self, name, region, peer, number, total):
        mirror = Mirror(MirrorSettings(region, (peer,), SLOTS), MemoryLog(self.kafka[region]))
        slots = frozenset(range(number, SLOTS, total))
        mirror.assign(Assignment(slots, share=Share(number, total, "1"), capabilities=CAPABILITIES))
        return Node(name, region, mirror)

    async def _start(self, node):
        app, log = web.Application(), MemoryLog(self.kafka[node.region])
        owners = [Owner(n.name, n.url) for n in self.nodes if n.mirror and n.region == node.region]
        neighbours = Neighbours(node.name, region=node.region, nodes=lambda: {MIRROR: owners})
        replica = Replica(node.region, SLOTS, log)
        producer = StateProducer(log, region=node.region, name="http")
        routes = Routes(replica, producer, dict, dict, CollectorRegistry(), neighbours)
        routes.add_to(app)
        node.running.push_async_callback(routes.close)
        if node.mirror:
            node.spawn(node.mirror.run())
            add_routes(app, node.mirror, node.region, routes.forwarder)
        else:
            add_off_routes(app, "mirror.enabled", "/mirror")
        faust = SimpleNamespace(monitor=Monitor(), agents={})
        quiet = {"node": node.name, "links_out": []}
        sources = Sources(
            faust,
            replica,
            log,
            Gossip(replica.store),
            [],
            lambda: status(0, 0, other=quiet),
            node.mirror,
        )
        others = {n.region: n.url for n in reversed(self.nodes) if n.region != node.region}
        Console(sources, neighbours, ConsoleSettings(others, "", 3_600)).add_to(app)
        await node.running.enter_async_context(TestServer(app, port=node.port))


def wall_ms():
    return time.time_ns() // 1_000_000
