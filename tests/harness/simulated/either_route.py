"""East and west, mirroring over links or by reading each other's Kafka. Import `routed`."""

import pytest

from connectors.log import TopicSpec
from tests.harness.simulated.mirror_clusters import SOURCE
from tests.harness.simulated.mirror_regions import Regions


class _DirectRegions(Regions):
    def start(self, region):
        return self.start_direct(region, *self.kafka.keys() - {region})

    def link(self, source, _target):
        self.set_reachable(source.settings.region, is_reachable=True)

    async def stop(self, *mirrors):
        if len(mirrors) == 2:
            for region in self.kafka:
                self.set_reachable(region, is_reachable=False)
        await super().stop(*mirrors)


@pytest.fixture(params=[Regions, _DirectRegions], ids=["linked", "direct"])
async def routed(request):
    """As `regions`, once for each route."""
    async with request.param() as regions:
        regions.east.create(TopicSpec(SOURCE[0], 1))
        regions.start_both()
        yield regions
