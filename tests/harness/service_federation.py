"""Regions on in-memory logs, with real mirrors, consensus groups and HTTP routes."""

import asyncio
import contextlib
import itertools
import random
from types import SimpleNamespace

import pytest
from aiohttp import web
from dwcp_client import Client

from dwcp.node.region_queries import RegionQueries
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.queries import Queries
from streams.mirror.settings import MirrorSettings
from streams.ownership.assignment import CAPABILITIES, Assignment
from streams.resources.io.lending import Lending
from streams.service_logs.io.regions import Directory
from streams.service_logs.io.service import ServiceLogs
from streams.state.gossip.tunnels import Tunnels, TunnelTable
from streams.web import resources
from streams.web.own_keys import OwnKeys
from streams.web.service_logs import ServiceLogRoutes
from tests.harness.memory_region import (
    MemoryRegion,
    cancel,
)
from tests.harness.simulated.mirror import session
from tests.harness.web_node import WebNode

NAMES = ("east", "west", "south")


class ServiceRegion(MemoryRegion):
    """State is not replicated here. The node with the links does not lead; `leader` does."""

    def __init__(self, name, stack):
        super().__init__(name)
        self._stack = stack
        others = [other for other in NAMES if other != name]
        self.mirror = Mirror(MirrorSettings(name, others, 4), self.log)
        self.tunnels = Tunnels(name, lambda _: True, lambda region, _: [region])
        self.queries = RegionQueries(self.tunnels)
        self.logs = ServiceLogs(self.mirror, self.tunnels, self.queries, Directory(lambda: others))
        self.logs.assign(Assignment(frozenset(), capabilities=CAPABILITIES))

    def spawn(self, work):
        task = asyncio.create_task(work)
        self._stack.push_async_callback(cancel, task)
        return task

    async def start(self):
        self.spawn(self.mirror.run())
        self.spawn(self.logs.run())
        _, self.leader = await self._node(WebNode(self, name="leader"), Queries())
        self.url, self.client = await self._node(WebNode(self, is_folding=False), self.queries)

    async def _federation(self, _):
        return web.json_response({"region": self.name})

    async def _node(self, node, queries):
        await node.join_group(node.url, {})
        lending = Lending(
            self.name, OwnKeys(node.keys), node.entities.document, node.producer, queries
        )
        resources.add_routes(node.app, lending, lambda: NAMES)
        ServiceLogRoutes(self.logs).add_to(node.app)
        node.app.router.add_get("/federation", self._federation)
        await self._stack.enter_async_context(node)
        node.spawn(lending.run())
        return node.url, await node.enter_async_context(Client(node.url, timeout_s=90))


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
        self.regions = self.east, self.west, self.south = [
            ServiceRegion(name, stack) for name in NAMES
        ]
        self._links = {}

    async def heal(self, without=()):
        linked = [region for region in self.regions if region not in without]
        for source, target in itertools.permutations(linked, 2):
            if (source, target) not in self._links:
                self._links[source, target] = source.spawn(link(source, target))
        await asyncio.sleep(0)

    async def cut(self, region):
        for ends in [ends for ends in self._links if region in ends]:
            await cancel(self._links.pop(ends))


@pytest.fixture
async def world():
    async with contextlib.AsyncExitStack() as stack:
        federation = Federation(stack)
        await asyncio.gather(*(region.start() for region in federation.regions))
        await federation.heal()
        yield federation
