"""In a browser, on two real regions: add a mirror, see it stop, repair it, fail a group over."""

import json
from asyncio import to_thread

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.client.http import NodeAccess, get_text
from tests.harness.browser import SLOW_S, chromium
from tests.harness.regions import Regions, running
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

TOKENS = {"read": "read-token-of-this-test", "write": "write-token-of-this-test"}
GROUP = "bill<b>ing/$(eu) 'x'"  # must stay text in pages, addresses and commands


class OnCall:
    """The console of `west`, which mirrors from `east`."""

    def __init__(self, cluster, browser):
        self.cluster, self.browser = cluster, browser
        self.east, self.west = map(StockKafka, cluster.bootstraps.values())

    async def readiness(self):
        words = ["mirror", "readiness", "--json", "--url", self.browser.url]
        done = await to_thread(CliRunner().invoke, main, [*words, "--token", TOKENS["read"]])
        return done.exit_code, json.loads(done.stdout)["directions"][0]

    async def sign_in(self, right):
        await self.browser.fill("[name=token]", TOKENS[right])
        await self.browser.click("Continue")

    async def add_mirror(self):
        await to_thread(self.east.create, "orders")
        await to_thread(self.east.write, "orders", values(0, 100))
        await self.browser.click("Topics")
        await self.browser.click("Add a mirror")
        await self.browser.fill("[name=topic]", "orders")
        await self.browser.click("Start mirroring")
        await self.browser.until_text("Write access needed")
        await self.sign_in("write")
        await self.browser.until_gone("Write access needed")
        await self.browser.click("Start mirroring")
        await self.browser.until_text("orders of east will be mirrored to east.orders")
        await self.browser.fill("[type=search]", "payments")
        await self.browser.until_gone("east → west")
        await self.browser.fill("[type=search]", "ORD")
        await self.browser.click("orders")
        await self.browser.until_text("Up, lag 0")
        await self.browser.click("Verify")
        await self.browser.until_text("100 records are the same")

    async def see_it_stop(self):
        await self.browser.click("Pause")
        await self.browser.until_text("Paused, lag")
        await to_thread(self.east.write, "orders", values(100, 600))
        await to_thread(self.east.trim, "orders", 300)
        await self.browser.click("Resume")
        await self.browser.until_text("Stopped, lag 500")
        await self.browser.click("Overview")
        await self.browser.until_text("If east goes now, west lacks 500 records")
        await self.browser.until_text("Mirror orders is stopped")
        exit_code, direction = await self.readiness()
        assert (exit_code, direction["records_at_risk"]) == (1, 500)

    async def repair_it(self):
        await self.browser.click("orders")
        await self.browser.until_text("dwcp mirror resume --from east --to west --at earliest")
        await self.browser.click("Resume at earliest")
        await self.browser.click("Yes, resume")
        await self.browser.until_text("Up, lag 0")
        mirrored = await to_thread(self.west.values, "east.orders")
        assert mirrored == values(0, 100) + values(300, 600)

    async def fail_over(self):
        await to_thread(self.east.commit, GROUP, "orders", 550)
        await self.browser.click("Consumer groups")
        await self.browser.click("Add a group")
        await self.browser.fill("[name=group]", GROUP)
        await self.browser.click("Start syncing")
        await self.browser.until_text("1 of 1 group can move exactly")
        exit_code, direction = await self.readiness()
        assert (exit_code, direction["groups"]["exact"]) == (0, 1)
        await self.browser.click("bill<b>ing")
        await self.browser.until_text("Lag in east (home): 50")
        await self.browser.until_text("""--dry-run 'bill<b>ing/$(eu) '\\''x'\\'''""")
        assert "Fail over now" not in await self.browser.text()
        await self.browser.click("Start a dry run")
        await self.browser.until_text("Nothing would be skipped or duplicated")
        await self.browser.click("Fail over now")
        await self.browser.until_text(f"{GROUP} is at home in west now")
        unread = await to_thread(self.west.unread, GROUP, "east.orders")
        assert [record.value for record in unread[0].values()] == values(550, 600)

    async def remove_mirror(self):
        await self.browser.open("topics/east/west/orders")
        await self.browser.until_text("Settings that differ")
        await self.browser.click("Remove")
        await self.browser.click("Yes, remove")
        await self.browser.until_text("No topics are mirrored yet")

    async def verify_a_late_start(self):
        await to_thread(self.east.create, "clicks")
        await to_thread(self.east.write, "clicks", values(0, 7))
        words = ["mirror", "add", "clicks", "--from=east", "--to=west", "--at=latest"]
        words += ["--url", self.browser.url, "--token", TOKENS["write"]]
        assert (await to_thread(CliRunner().invoke, main, words)).exit_code == 0
        await self.browser.click("clicks")
        await self.browser.until_text("Up, lag 0")
        await to_thread(self.east.write, "clicks", values(7, 10))
        await until(lambda: to_thread(self.west.values, "east.clicks"), SLOW_S, "a mirrored record")
        await self.browser.click("Verify")
        await self.browser.until_text("Partition 0: offsets before 7 were not compared (left-out)")

    async def audited(self):
        lines = await get_text(self.browser.url, "/audit", NodeAccess(token=TOKENS["read"]))
        return [json.loads(line)["act"].removeprefix("POST ") for line in lines.splitlines()]


def values(first, end):
    return [b"%d" % number for number in range(first, end)]


@pytest.mark.long("test_console.py")
async def test_a_mirror_is_added_stops_is_repaired_and_a_group_fails_over(tmp_path, monkeypatch):
    web = {}
    for right, token in TOKENS.items():
        monkeypatch.setenv(f"TEST_{right.upper()}", token)
        web[f"{right}_token"] = {"env": f"TEST_{right.upper()}"}
    cluster = Regions(tmp_path, node_config={"web": web})
    with chromium(cluster.urls["west"]) as browser:
        with running(cluster):
            on_call = OnCall(cluster, browser)
            await browser.open("overview")
            await on_call.sign_in("read")
            await on_call.add_mirror()
            await on_call.see_it_stop()
            await on_call.repair_it()
            await on_call.fail_over()
            await on_call.remove_mirror()
            acts = await on_call.audited()
            await on_call.verify_a_late_start()

        assert browser.errors() == []
    assert [act.removeprefix("/mirror") for act in acts if act.startswith("/mirror")] == [
        *("", "/pause", "/resume", "/resume", "/groups", "/failover", "/remove")
    ]
