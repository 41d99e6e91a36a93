"""Regions in memory whose nodes serve the real console and mirror routes on loopback."""

import contextlib
import random

from connectors.log import NewRecord
from streams.mirror.mirror import Mirror
from streams.mirror.settings import MirrorSettings
from streams.ownership.assignment import CAPABILITIES, MIRROR, Assignment, Owner, Share
from streams.web.mirror.routes import add_routes
from streams.web.modules import add_off_routes
from streams.web.server.forwarding import Neighbours
from tests.harness.console import status
from tests.harness.memory_region import (
    MemoryRegion,
    in_background,
    new_cluster,
)
from tests.harness.simulated.mirror import SLOTS, session
from tests.harness.web_node import WebNode


class Regions:
    """`east` has one node. `west` has two that share the mirror, and a third without it."""

    def __init__(self):
        self.kafka = {name: new_cluster(SLOTS) for name in ("east", "west")}
        self.east = self.kafka["east"]
        self.source = self._mirroring("east", "west", 0, 1)
        self.targets = [self._mirroring("west", "east", number, 2) for number in range(2)]
        self.bystander = self._node("west", 2)
        self.nodes = [self.source, *self.targets, self.bystander]
        self.link = contextlib.AsyncExitStack()

    async def __aenter__(self):
        for node in self.nodes:
            await self._start(node)
        for target in self.targets:
            for pair in ((self.source, target), (target, self.source)):
                one, other = (node.mirror for node in pair)
                running = session(random.Random(1), one, other, one.slots, is_calm=True)
                await self.link.enter_async_context(in_background(running))
        return self

    async def __aexit__(self, *_):
        for running in (self.link, *self.nodes):
            await running.aclose()

    def write(self, topic, partition, count):
        for _ in range(count):
            self.east.append(topic, partition, NewRecord(b"key", b"value"))
        self.east.appended.set()

    def _node(self, region, number):
        def owners():
            mirroring = [node for node in self.nodes if node.mirror and node.region.name == region]
            return {MIRROR: [Owner(node.name, node.url) for node in mirroring]}

        name = f"{region}-{number + 1}"
        neighbours = Neighbours(name, region=region, nodes=owners)
        node = WebNode(MemoryRegion(region, self.kafka[region]), neighbours, is_folding=False)
        node.name, node.mirror = name, None
        return node

    def _mirroring(self, region, peer, number, total):
        node, share = self._node(region, number), Share(number, total, "1")
        node.mirror = Mirror(MirrorSettings(region, (peer,), SLOTS), node.log)
        slots = frozenset(range(number, SLOTS, total))
        node.mirror.assign(Assignment(slots, share=share, capabilities=CAPABILITIES))
        return node

    async def _start(self, node):
        region = node.region.name
        if node.mirror:
            node.spawn(node.mirror.run())
            add_routes(node.app, node.mirror, region, node.routes.forwarder)
        else:
            add_off_routes(node.app, "mirror.enabled", "/mirror")
        urls = {n.region.name: n.url for n in reversed(self.nodes) if n.region.name != region}
        quiet = status(0, 0, other={"node": node.name, "links_out": []})
        node.add_console(quiet, urls, mirror=node.mirror)
        await node.__aenter__()
