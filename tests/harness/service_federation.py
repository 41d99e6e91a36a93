"""Regions on in-memory logs, with real mirrors, consensus groups and HTTP routes."""

import asyncio
import contextlib
import itertools
import random
import time
from types import SimpleNamespace

from aiohttp import web
from dwcp_client import Client
from prometheus_client import CollectorRegistry

from connectors.embedded.host import LOOPBACK, free_port
from connectors.memory import MemoryCluster, MemoryLog
from connectors.producer import StateProducer
from dwcp.node.region_queries import RegionQueries
from streams import topics
from streams.consensus.agent import GroupAgent
from streams.consensus.io.topic import TopicLog
from streams.consensus.scopes import KeySpaces, Scope
from streams.gossip.io.tunnels import Tunnels, TunnelTable
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.io.queries import Queries
from streams.resources.io.lending import Lending
from streams.service_logs.io.replicator import Replicator
from streams.state.io.replica import Replica
from streams.web import resources
from streams.web.consensus import KeyRoutes
from streams.web.own_keys import OwnKeys
from streams.web.routes import Routes
from streams.web.service_logs import ServiceLogRoutes
from streams.web.state.global_keys import GlobalKeys
from tests.harness.simulated.mirror import session
from tests.harness.waiting import until
from tests.system.web.test_web import fold

NAMES = ("east", "west", "south")


async def cancel(task):
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


class Region:
    """State is not replicated here. The node with the links does not lead; `leader` does."""

    def __init__(self, name, stack):
        self.name, self._stack = name, stack
        self.log = MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))
        self.replica = Replica(name, 4, self.log)
        others = [other for other in NAMES if other != name]
        self.mirror = Mirror(MirrorSettings(name, others, 4), self.log)
        self.tunnels = Tunnels(name, lambda _: True, lambda region, _: [region])
        self.queries = RegionQueries(self.tunnels)
        self.replicator = Replicator(name, self.log, self.mirror, self.queries, lambda: others)

    def spawn(self, work):
        task = asyncio.create_task(work)
        self._stack.push_async_callback(cancel, task)
        return task

    async def start(self):
        specs = topics.topic_specs(topics.TopicSettings()) + topics.log_specs(1, 1)
        await self.log.create_topics(specs)
        await self.replica.restore()
        for work in (fold(self.log, self.replica), self.mirror.run(), self.replicator.run()):
            self.spawn(work)
        _, self.leader = await self._node(Queries())
        self.url, self.client = await self._node(self.queries)

    async def _federation(self, _):
        return web.json_response({"region": self.name})

    async def _node(self, queries):
        port, app, stack = free_port(), web.Application(client_max_size=2 << 20), self._stack
        url = f"http://{LOOPBACK}:{port}"
        producer = StateProducer(self.log, region=self.name, name=url)
        await stack.enter_async_context(producer)
        routes = Routes(self.replica, producer, dict, dict, CollectorRegistry())
        routes.add_to(app)
        stack.push_async_callback(routes.close)
        agent = GroupAgent("regional-0", TopicLog(self.log, 0), str(port), url)
        keys = KeyRoutes(KeySpaces({}, 1), {Scope.REGIONAL: [agent]})
        entities = GlobalKeys(self.replica, producer, routes.forwarder)
        keys.add_to(app, entities)
        lending = Lending(self.name, OwnKeys(keys), entities.document, producer, queries)
        resources.add_routes(app, lending, lambda: NAMES)
        ServiceLogRoutes(self.replicator).add_to(app)
        app.router.add_get("/federation", self._federation)
        runner = web.AppRunner(app)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, LOOPBACK, port).start()
        self.spawn(agent.run())
        self.spawn(lending.run())
        await until(lambda: agent.is_leader or bool(agent.leader_url), 30, "a leader")
        return url, await stack.enter_async_context(Client(url, timeout_s=90))


async def link(source, target):
    """Run a mirror session, and carry the tunnels that the target opens."""

    def table_to(region):
        def deliver(record):
            empty = dict.fromkeys(("opening", "body", "closed"))
            if tunnel := tables[region].on_record(empty | record):
                source.spawn(source.tunnels.serve(tunnel, target.name))

        def send(_, message):
            asyncio.get_running_loop().call_soon(deliver, *message["tunnels"])

        return TunnelTable(SimpleNamespace(peer=region.name, partitions=(), send=send))

    tables = {source: table_to(target), target: table_to(source)}
    target.tunnels.tables.append(tables[target])
    try:
        ends = source.mirror, target.mirror
        await session(random.Random(1), *ends, source.mirror.slots, is_calm=True)
    finally:
        target.tunnels.tables.remove(tables[target])
        for table in tables.values():
            table.close()


class Federation:
    def __init__(self, stack):
        self.regions = self.east, self.west, self.south = [Region(name, stack) for name in NAMES]
        self._links = {}

    async def heal(self):
        for source, target in itertools.permutations(self.regions, 2):
            if (source, target) not in self._links:
                self._links[source, target] = source.spawn(link(source, target))
        await asyncio.sleep(0)

    async def cut(self, region):
        for ends in [ends for ends in self._links if region in ends]:
            await cancel(self._links.pop(ends))
