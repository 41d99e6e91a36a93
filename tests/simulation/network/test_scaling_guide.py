"""A third region joins, leaves and is evicted by the commands of docs/scaling.md."""

from tests.harness.cli import typed
from tests.harness.markdown import shell_blocks
from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s

PAGE = (ROOT / "docs/scaling.md").read_text()
SETTINGS = LEAN | {"state": {"partition_count": 1}}


async def types(*lines):
    for line in lines:
        result = await typed(line.removeprefix("dwcp "))
        assert result.exit_code == 0, result.output


async def state_of_ap_south(region):
    async with region.client() as client:
        return (await client.peers())["ap-south"]["state"]


async def test_a_region_joins_leaves_and_is_evicted(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    names = ("eu-west", "us-east")
    async with World(names, settings=SETTINGS, rare=Timers.FAUST | Timers.STREAMS) as world:
        eu_west, us_east = world
        await world.start()
        for region in world:
            await typed(f"context add {region}", region.node)
        await types("state patch vm-1 /power=on --region eu-west")
        ap_south = world.add_region("ap-south")
        ap_south.peers += names
        await ap_south.start()
        text = PAGE.replace("ap.example.com:7400", ap_south.link_addresses[0])
        join, (leave, rejoin), evict, _ = (block.splitlines() for _, block in shell_blocks(text))

        await types(*join, "federation sync vm-1 --to ap-south --region eu-west")
        assert (await typed("state get vm-1", ap_south.node)).exit_code == 0

        await types(leave)
        assert await state_of_ap_south(eu_west) == "left"
        await types("state patch vm-2 /power=on --region eu-west", rejoin)
        await types("federation sync vm-2 --to ap-south --region eu-west")
        assert (await typed("state get vm-2", ap_south.node)).exit_code == 0

        assert (await typed(evict[0].removeprefix("dwcp "))).exit_code != 0
        ap_south.kill()
        await pause_s(60)
        await types(*evict)
        for region in (eu_west, us_east):
            assert await state_of_ap_south(region) == "evicted"
