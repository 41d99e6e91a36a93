"""Today's nodes continue a service log with failover that a release wrote.

a wrote entries 1 to 6, and trimmed at 4. It was cut off and wrote 7 and 8, which are stranded.
b took over, wrote 7 to 9 in term 2, trimmed at 5, and wrote 12 after a gap.
"""

import pytest

from tests.harness.releases import EIGHTH, NINTH, SEVENTH, SIXTH
from tests.harness.simulated.service_logs.calls import entries
from tests.harness.simulated.service_logs.regions import LogWorld
from tests.harness.upgrade.recorded import load_cluster
from tests.harness.waiting import pause_s

HISTORY = entries(1, 6) + entries(7, 9, term=2) + entries(12, 12, term=2)


@pytest.fixture(params=[SIXTH, SEVENTH, EIGHTH, NINTH])
async def upgraded(request):
    world = LogWorld()
    for region in world:
        await load_cluster(region.cluster, request.param, f"log-{region.name}")
    async with world:
        await pause_s(10)
        yield world


async def test_every_region_reads_what_that_release_read(upgraded):
    for region in upgraded:
        history, page = await region.restore()
        assert history == HISTORY
        assert (page["origin"], page["epoch"], page["checksum"]) == ("b", 2, "06dc6fa8dbb0929a")
        assert region.troubles() == ""

    a = upgraded.regions["a"]
    assert (await a.read(6))["stranded"] == {"epoch": 1, "first_index": 7, "last_index": 8}
    assert (await a.read(7, origin="a", epoch=1)).entries == entries(7, 8)
    assert (await a.append(entries(9, 9))).reason == "NotOrigin"


async def test_its_origin_goes_on_and_can_be_replaced(upgraded):
    a, b, c = upgraded
    (await b.append(entries(13, 13, term=2), wait="all")).ok()
    b.kill()

    assert (await c.promote()).ok()["epoch"] == 3

    await a.comes_to_hold(HISTORY + entries(13, 13, term=2))
