"""A hashicorp/raft service fails over between regions in memory."""

from tests.harness.raft_service import run_raft_tests


async def test_go_raft_adapter(world):
    async def isolate(names):
        isolated = [region for region in world.regions if region.name in names]
        for region in isolated:
            await world.cut(region)
        await world.heal(without=isolated)

    async def delete(log):
        world.east.cluster.delete(f"dwcp.wal.{log}")

    urls = {region.name: region.url for region in world.regions}
    await run_raft_tests(urls, isolate, delete=delete)
