"""Steps of docs/recovery/ that no other test types on the command line."""

import pytest

from tests.harness.cli import typed
from tests.harness.markdown import inline_code
from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.simulated.region_loss import killed_after, protected_regions
from tests.harness.waiting import pause_s

PAGE = (ROOT / "docs/recovery/failback.md").read_text()


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))


@pytest.mark.long_except("2")
@pytest.mark.parametrize("change_count", range(1, 12))
async def test_a_cutover_ends_although_its_source_is_lost(change_count):
    section = PAGE.partition("**If the source is lost:**")[2].partition("\n## ")[0]
    promote, move_group, cutover, reverse, resume = (
        span.removeprefix("dwcp ").replace("eu-west", "a").replace("us-east", "b")
        for span in inline_code(section)
        if span.startswith("dwcp ")
    )
    async with protected_regions() as loss:
        a, b = loss.a, loss.b
        with killed_after(change_count):
            await typed("mirror cutover orders --from a --to b --producers-stopped")
        await loss.lose()
        loss.produce(a, "orders", "stranded")
        await loss.kill()

        await loss.run(promote)
        if (await loss.homes(b)).get("billing") != "b":
            await loss.run(move_group)
        assert "Cut over: the clients can start in b." in (await typed(cutover)).output
        loss.produce(b, "orders", "new")
        assert loss.unread(b, "billing", "orders") == "unread new"

        await loss.revive()
        assert "never reached b" in await loss.run(reverse)
        await pause_s(10)
        await loss.run(resume)
        await pause_s(10)
        assert loss.unread(a, "nobody", "orders") == "read unread stranded new"
        for region in (a, b):
            await loss.run(f"status --check --region {region}")


async def test_an_evicted_region_s_missing_changes_are_accepted():
    settings = LEAN | {"state": {"partition_count": 1}}
    rare = Timers.FAUST | Timers.STREAMS
    async with World("abc", edges=["ab", "bc"], settings=settings, rare=rare) as world:
        a, b, c = world
        for region in (a, b):
            region.configure(residency={"key_spaces": {"patients": ["a", "b"]}})
        await world.start("a", "b")
        assert (await typed("state patch patients/ann /ward=3", a.node)).exit_code == 0
        await pause_s(5)
        a.kill()
        assert (await typed("federation leave a", b.node)).exit_code == 0
        assert (await typed("federation evict a", b.node)).exit_code == 0
        await b.stop()
        for region in (b, c):
            region.configure(residency={"key_spaces": {"patients": ["b", "c"]}})
        await world.start("b", "c")
        await pause_s(20)
        assert "changes of a to patients" in await warnings_of(c)

        assert (await typed("federation evict a --accept-missing", c.node)).exit_code == 0
        await pause_s(10)

        assert await warnings_of(c) == ""


async def warnings_of(region):
    problems = (await region.node.read("/status"))["problems"]
    return " ".join(row["cause"] for row in problems if row["kind"] == "state_incomplete")
