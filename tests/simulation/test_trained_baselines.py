"""A trained baseline holds nothing that a peer may not see, and does not stay for long."""

import asyncio
import time
from unittest.mock import patch

import pytest

from connectors.log import LogRecord
from streams.links.baselines import train_for
from streams.security.gate import Restrictions
from tests.harness.waiting import until
from tests.harness.web_node import put, web_world
from transport.hde.flow import FlowSettings


def test_headers_stay_out_of_a_baseline():
    record = LogRecord(0, 0, b"vm-1", b'{"owner":"anyone"}', (("original", b"not-for-peers"),))

    baseline = train_for(FlowSettings().keyed_modes[0], [record], 100 << 10)

    assert b"anyone" in baseline
    assert b"not-for-peers" not in baseline


async def test_both_ends_forget_a_trained_one_after_a_day():
    async with web_world(["east", "west"]) as world:
        east, _ = world
        await world.start()
        ours, theirs = (region.node.module("links")._baselines for region in world)
        await east.node.write(put("vm-1", {"owner": "erased later"}))
        await ours.make()
        await until(lambda: theirs.to_json()["held"], 60, "the baseline")
        await asyncio.sleep(10)

        for baselines in (ours, theirs):
            await baselines.review()
            assert baselines.to_json()["held"]
            with patch("time.time_ns", return_value=time.time_ns() + 25 * 3_600 * 10**9):
                await baselines.review()
            assert not baselines.to_json()["held"]
        assert (await ours.make())["baseline"] == ours.to_json()["held"][0]["name"]


@pytest.mark.parametrize("is_posted", [True, False])
async def test_an_absent_peer_gets_no_withdrawn_or_outdated_one(is_posted):
    async with web_world(["east", "west"]) as world:
        east, _ = world
        await world.start("east")
        links = east.node.module("links")
        baselines, (sender,) = links._baselines, links.senders.senders
        await east.node.write(put("vm-1", {"owner": "erased later"}))
        await (baselines.post("vms", b"posted by mistake") if is_posted else baselines.make())
        await baselines.review()
        assert sender.links.baseline

        await (baselines.withdraw() if is_posted else baselines.review())
        await asyncio.sleep(10)
        assert sender.links.baseline is None


@pytest.mark.parametrize(
    "sections",
    [{"state": {"replicated": False}}, {"residency": {"key_spaces": {"patients": ["north"]}}}],
    ids=["not replicated", "residency"],
)
@pytest.mark.parametrize("edges", [None, ()], ids=["linked", "before any link"])
async def test_nothing_restricted_is_trained_on(sections, edges):
    async with web_world(["east", "west"], edges=edges) as world:
        east, _ = world
        east.configure(**sections)
        await world.start()
        await east.node.write(put("patients/1", {"name": "Ann Example"}))
        baselines = east.node.module("links")._baselines

        name = (await baselines.make())["baseline"]

        assert b"Ann Example" not in baselines.directory.content(int(name or "0", 16))


async def test_one_that_was_trained_before_a_stricter_rule_is_not_sent():
    async with web_world(["east", "west"]) as world:
        east, west = world
        await world.start("east")
        links = east.node.module("links")
        await east.node.write(put("patients/1", {"name": "Ann Example"}))
        await links._baselines.make()

        links.exchange.settings.residency.bind(Restrictions(key_spaces={"patients": []}))
        await world.start("west")
        await asyncio.sleep(10)
        await links._baselines.make()
        await asyncio.sleep(10)

        theirs = west.node.module("links")._baselines
        contents = [
            theirs.directory.content(int(row["name"], 16)) for row in theirs.to_json()["held"]
        ]
        assert not any(b"Ann Example" in content for content in contents)
