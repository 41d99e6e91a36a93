"""Regions of real nodes that mirror each other in virtual time.

Tests get them from the fixtures of `tests/simulation/conftest.py`, and name a node by its `Mirror`.
"""

import asyncio
import contextlib
import json
from unittest.mock import patch

from dwcp.client.shared import parse_answer
from schemas.errors import DwcpError
from streams.security.kafka_access import group_of
from tests.harness.described import published
from tests.harness.simulated.mirror_clusters import EastAndWest
from tests.harness.simulated.mirror_world import MirrorWorld, node_of
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.world import merged
from tests.harness.waiting import pause_s


class Regions(EastAndWest):
    """An async context manager. A node takes about a second to start; requests wait for that.

    Attributes:
        others: Further nodes of west.
    """

    def __init__(self, seed=0):
        self.world = MirrorWorld(seed)
        super().__init__()
        self.world["west"].node_count = 2
        self.others = []

    async def __aenter__(self):
        await self.world.__aenter__()
        self.world.push_async_callback(super().stop)
        return self

    async def __aexit__(self, *error):
        await self.world.__aexit__(*error)

    def add_region(self, name):
        return self.world.add_region(name, cluster=super().add_region(name)).cluster

    def start(self, region, **sections):
        """Start a node that has all other regions as peers, but no link yet."""
        return self._launch(region, sorted(self.kafka.keys() - {region}), sections)

    def start_direct(self, region, *sources, **section):
        """Start a node that reads its sources' Kafka itself, as that of `dwcp mirror run`."""
        group = {"id": f"{group_of(region)}-from-{'.'.join(sorted(sources))}"}
        mirror = section | {"sources": self.addresses(*sources)}
        return self._launch(region, [], {"group": group, "mirror": mirror})

    def addresses(self, *regions):
        return {name: {"bootstrap": self.world.address_of(self.kafka[name])} for name in regions}

    async def add_node(self):
        self.others.append(node := self.start("west"))
        self.link(self.source, node)
        await self.joined()

    async def joined(self):
        """Wait until all running nodes have their shares."""
        for region in self.world:
            await region.settled()

    def link(self, source, target):
        self.world.open_link(node_of(source), node_of(target))

    def silence(self, *nodes):
        """Let nodes answer no requests, while they go on mirroring."""
        for node in nodes:
            self.world.refuse_requests(node_of(node))

    def set_reachable(self, region, *, is_reachable):
        """Decide whether other regions' nodes reach a region's Kafka."""
        self.world.listener_of(self.kafka[region]).outage = None if is_reachable else Outage.SILENT

    async def stop(self, *mirrors):
        """Stop a node with its links, the links between two nodes, or everything."""
        await super().stop(*mirrors)
        nodes = [*map(node_of, mirrors)]
        self.world.close_links(*nodes)
        if len(nodes) < 2:
            running = (node for node in nodes or self.world.lives if node.is_running)
            await asyncio.gather(*(node.stop() for node in running))
        await pause_s(0.001)  # for both ends to notice
        self.world.check()

    async def kill(self, mirror):
        """Kill a node. Its successor does not have to wait for the group's session timeout."""
        node = node_of(mirror)
        node.kill()
        node.group.expel(node)
        await self.stop(mirror)

    @contextlib.asynccontextmanager
    async def reading(self, source, groups="*"):
        """Replace the other region's node by one that reads `source` itself, during the block."""
        region, role = ("west", "target") if source == "east" else ("east", "source")
        await self.stop(getattr(self, role))
        self.set_reachable(source, is_reachable=True)
        pattern, _, flag = groups.partition(" ")
        homes = {pattern: {"home": source, "regex": flag == "--regex"}}
        setattr(self, role, self.start_direct(region, source, groups=homes))
        yield
        self.set_reachable(source, is_reachable=False)

    def use_registries(self, make):
        """Give later nodes a Schema Registry; `make` returns its client, given the region."""
        self.world.enter_context(
            patch("dwcp.node.registry_login.Registry", lambda url, *_: make(url.split("/")[-1]))
        )
        for region in self.world:
            region.configure(mirror={"schema_registry": {"url": f"http://localhost/{region}"}})

    async def ask(self, mirror, path, body=None):
        """Make an HTTP request, check the answer, and return its JSON, or its last line's.

        Raises:
            DwcpError: Of the class that the node's answer names.
        """
        node = await node_of(mirror).ready()
        method = "GET" if body is None else "POST"
        async with self.world.http.request(method, node.url + path, json=body) as response:
            text = (await response.text()).splitlines()[-1]
        if not response.ok:
            raise _answered_error(response.status, **json.loads(text)["error"])
        published().check_success(method, path, text)
        return parse_answer(path, text)

    def _launch(self, name, peers, sections):
        region = self.world[name]
        region.peers = peers
        return region.launch(**merged({"mirror": self.configs[name]}, sections)).mirror


@contextlib.asynccontextmanager
async def route(regions, kind):
    """Let west, which has no link, get east's records by one kind of route."""
    if kind == "direct":
        async with regions.reading("east"):
            yield
        return
    if kind == "fallback":
        await regions.stop(regions.target)
        fallback = {"after_s": 1, "kafka": regions.addresses("east")}
        regions.target = regions.start("west", fallback=fallback)
    else:
        regions.link(regions.source, regions.target)
    yield


def _answered_error(status, reason, message):
    kind = {kind.__name__: kind for kind in _family(DwcpError)}.get(f"{reason}Error")
    assert kind, f"{status} {reason}: {message}"
    error = kind.__new__(kind, message)  # its constructor would word the message again
    error.status, error.field = status, message.partition(" = ")[0]
    return error


def _family(kind):
    yield kind
    for child in kind.__subclasses__():
        yield from _family(child)
