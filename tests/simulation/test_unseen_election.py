"""An election that loses state while no node runs, in a log that then grows again."""

import pytest

from streams import topics
from tests.harness.simulated.topology import federate, simulated
from tests.harness.statuses import health


@pytest.mark.parametrize(("origin", "is_busy"), [("a", True), ("b", False)])
@simulated
async def test_older_peers_restore_the_entities_and_health_says_so(origin, is_busy):
    pair = await federate(["ab"], partition_count=1)
    pair["b"].is_legacy = True  # a newer one has the partition stopped: `test_restored_region`
    await pair.start()
    await pair.write_everywhere()
    await pair.converge()
    ((_, kept_to),) = pair[origin].cluster.offsets(topics.STATE)
    await pair.write(origin, 3)
    await pair.converge()
    pair.kill(origin)
    pair[origin].cluster.cut_end(topics.STATE, 0, kept_to)
    await pair.write(origin, 10)
    await pair.start(origin)
    written, regions = {*pair.written}, pair.regions.values()
    for _ in range(400):  # while changes are in flight, digests cannot be compared
        await pair.write(origin, int(is_busy))
        await pair.sleep(0.05)
        if all(written <= region.entities() for region in regions):
            break
    for region in regions:
        assert written <= region.entities()
        assert "repaired: 6" in health(region.node.module("links").problems())["state"][1]
