"""Two regions whose consoles and mirror routes have to ask several nodes."""

from connectors.log import NewRecord
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import OFF
from tests.harness.web_node import ON, web_world


class Regions:
    """`east` has one node. `west` has two that share the mirror, and a third without it."""

    def __init__(self, rare=Timers.ALL):
        self.world = web_world(["east", "west"], rare)
        self.kafka = {region.name: region.cluster for region in self.world}
        self.east = self.kafka["east"]
        east, west = self.world
        west.node_count = 2
        for region, peer in ((east, west), (west, east)):
            web = {"regions": {peer.name: peer.urls[0]}}
            region.configure(mirror=ON, state={"partition_count": 2}, web=web)

    async def __aenter__(self):
        east, west = await self.world.__aenter__()
        self.source = east.launch()
        self.targets = [west.launch(), west.launch()]
        self.bystander = west.launch(mirror=OFF, state=OFF, link=OFF)
        self.nodes = [self.source, *self.targets, self.bystander]
        try:
            await self.world.start()
        except BaseException:
            await self.world.aclose()
            raise
        return self

    async def __aexit__(self, *error):
        await self.world.__aexit__(*error)

    def write(self, topic, partition, count):
        for _ in range(count):
            self.east.append(topic, partition, NewRecord(b"key", b"value"))
        self.east.appended.set()
