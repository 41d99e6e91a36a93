"""A hashicorp/raft service fails over between regions in memory."""

import pytest

from tests.harness.raft_service import run_raft_tests

SLOWEST = "TestLosingARegionLosesNothingConfirmed"  # it runs alone, as long as all others together
LONG = pytest.mark.long("the failovers of the other Go tests")


@pytest.mark.parametrize(
    "selection", [f"-skip={SLOWEST}", pytest.param(f"-run={SLOWEST}", marks=LONG)]
)
async def test_go_raft_adapter(world, selection):
    async def isolate(names):
        isolated = [region for region in world.regions if region.name in names]
        for region in isolated:
            await world.cut(region)
        await world.heal(without=isolated)

    async def delete(log):
        world.east.cluster.delete(f"dwcp.wal.{log}")

    urls = {region.name: region.url for region in world.regions}
    await run_raft_tests(urls, isolate, selection, delete=delete)
