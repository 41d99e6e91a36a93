"""Three linked regions with mirrors and consensus groups, as services see them."""

import itertools

import pytest
from dwcp_client import Client

from tests.harness.web_node import ON, web_world

NAMES = ("east", "west", "south")


class ServiceRegion:
    """A region's node, and a service's client of it."""

    def __init__(self, region):
        self.name = region.name
        self.cluster = region.cluster
        (self.url,) = region.urls
        self.client = Client(self.url, timeout_s=90)
        self._region = region

    @property
    def node(self):
        return self._region.node

    @property
    def log(self):
        return self.node.log

    @property
    def mirror(self):
        return self.node.mirror


class Federation:
    def __init__(self, world):
        self.regions = self.east, self.west, self.south = [*map(ServiceRegion, world)]
        self._world = world

    async def heal(self, without=()):
        linked = [region for region in self.regions if region not in without]
        self._world.heal(*(region.name for region in linked))
        await self._world.until(lambda: all(_links(itertools.combinations(linked, 2))), 60, "links")

    async def cut(self, region):
        """Isolate a region, and wait until all have noticed."""
        pairs = [(region, other) for other in self.regions if other is not region]
        for _, other in pairs:
            self._world.cut(region.name, other.name)
        await self._world.until(lambda: not any(_links(pairs)), 60, "end of the links")

    async def restart(self, region, **sections):
        await self._world[region.name].restart(**sections)
        await self.heal()


def _links(pairs):
    """Yield, for both ends of each pair, whether its mirror and its tunnels reach the other."""
    for pair in pairs:
        for near, far in (pair, pair[::-1]):
            yield near.mirror.is_linked(far.name)
            yield far.name in near.node.membership.callers


@pytest.fixture
async def world():
    async with web_world(NAMES) as world:
        for region in world:
            region.configure(mirror=ON, consensus=ON, state={"partition_count": 1})
        await world.start()
        federation = Federation(world)
        for region in federation.regions:
            await world.enter_async_context(region.client)
        await federation.heal()
        yield federation
