"""East and west, mirroring over links or by reading each other's Kafka. Import `routed`."""

import pytest

from connectors.log import TopicSpec
from tests.harness.simulated.mirror_regions import SOURCE, Regions, direct_source


class _DirectRegions(Regions):
    def connect(self):
        for node, source in ((self.target, "east"), (self.source, "west")):
            reader = direct_source(node, source, self.kafka[source])
            self.run(reader.run(), self.source, self.target)


@pytest.fixture(params=[Regions, _DirectRegions], ids=["linked", "direct"])
async def routed(request):
    """As `regions`, once for each route."""
    regions = request.param()
    regions.east.create(TopicSpec(SOURCE[0], 1))
    regions.start_both()
    yield regions
    await regions.stop()
