"""A peer gets a baseline unasked only where that saves bytes."""

import asyncio
import random
import time
from unittest.mock import patch

import pytest

from benchmarks.hde.baselines import compare, fleet_records
from streams import topics
from streams.links.baseline_choice import BaselineBudget, LinkUse, train_for
from streams.security.gate import Restrictions
from tests.harness.erasures import erase
from tests.harness.waiting import until
from tests.harness.web_node import put, web_world
from transport.hde.flow import FlowSettings

KEYED, WINDOW = FlowSettings().keyed_modes[0], FlowSettings().modes[0]
SIZE_BYTES = 100 << 10


@pytest.fixture(scope="module")
def records():
    return fleet_records(100, 6_000)


def budget_after(restarts):
    budget = BaselineBudget()
    budget.observe(LinkUse(restarts, units=1_000, raw_bytes=10**8, encoded_bytes=10**7))
    return budget


@pytest.mark.parametrize(
    ("link", "baselines", "percent_max"),
    [("steady", 0, 0), ("restarts", 1, -0.5), ("restarts until a baseline is sent", 1, 1)],
)
async def test_they_never_cost_one_per_cent(records, link, baselines, percent_max):
    outcome = await compare(records, 100, link)

    assert outcome.baselines == baselines
    assert outcome.extra_percent <= percent_max
    assert outcome.peak_percent <= 1


@pytest.mark.parametrize("mode", [KEYED, WINDOW], ids=str)
def test_one_that_still_serves_is_not_replaced(records, mode):
    first = budget_after(10).choose(records[:800], mode, b"", SIZE_BYTES, 1)

    assert first
    assert budget_after(10).choose(records[800:1_600], mode, first, SIZE_BYTES, 1) == first


def test_unrelated_records_get_none_and_rarer_trials(records):
    dice, budget = random.Random(1), budget_after(10)
    noise = [record._replace(key=None, value=dice.randbytes(500)) for record in records[:200]]

    assert budget.choose(noise, KEYED, b"an outdated baseline", SIZE_BYTES, 1) == b""
    assert not budget.is_worth_a_trial


def test_headers_stay_out_of_a_baseline(records):
    record = records[0]._replace(headers=(("original", b"not-for-peers"),))

    assert b"not-for-peers" not in train_for(KEYED, [record], SIZE_BYTES)


@pytest.mark.parametrize(
    ("sections", "expected"),
    [
        ({"dwcp": {"compression": {"baseline_interval": "2s"}}}, 1),
        ({"preset": "production", "baselines": {"interval_s": 2}}, 0),
    ],
    ids=["NovaCron's key", "our own keys"],
)
async def test_a_peer_that_keeps_restarting_gets_one_if_the_file_asks(sections, expected):
    async with web_world(["east", "west"]) as world:
        east, west = world
        east.configure(**sections)
        await world.start()
        texts = [world.dice.randbytes(400).hex() for _ in range(4)]
        (sender,) = east.node.module("links").senders.senders
        sender.status.encoded_bytes += 10**6  # an earlier day's traffic

        async def made_after_writes():
            for number in range(16):
                await east.node.write(put(f"vm-{number % 4}", {"text": texts[number % 4]}))
            await asyncio.sleep(5)
            return (await east.node.read("/status"))["baselines"]["made"]

        made = [await made_after_writes()]
        for _ in range(5):
            await west.restart()
            await until(lambda: sender.status.sessions > len(made), 60, "a new session")
            made.append(await made_after_writes())

    flow = sender.status.flows[topics.STATE]
    assert (made[0], made[1], made[-1]) == (0, 0, expected)
    assert bool(flow.baseline_units) == bool(expected)
    assert not flow.nacks


async def test_both_ends_forget_a_trained_one_after_a_day():
    async with web_world(["east", "west"]) as world:
        east, _ = world
        await world.start()
        ours, theirs = (region.node.module("links").ends.baselines for region in world)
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
        baselines, (sender,) = links.ends.baselines, links.senders.senders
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
        baselines = east.node.module("links").ends.baselines

        name = (await baselines.make())["baseline"]

        assert b"Ann Example" not in baselines.directory.content(int(name or "0", 16))


async def test_nothing_erased_is_trained_on():
    async with web_world(["east", "west"]) as world:
        east, _ = world
        await world.start()
        await east.node.write(put("patients/1", {"name": "Ann Example"}))
        await erase(east.node, "patients/1", 30)
        await east.node.write(put("patients/2", {"name": "Bob Example"}))
        baselines = east.node.module("links").ends.baselines

        content = baselines.directory.content(int((await baselines.make())["baseline"], 16))

        assert (b"Ann Example" in content, b"Bob Example" in content) == (False, True)


async def test_one_that_was_trained_before_a_stricter_rule_is_not_sent():
    async with web_world(["east", "west"]) as world:
        east, west = world
        await world.start("east")
        links = east.node.module("links")
        await east.node.write(put("patients/1", {"name": "Ann Example"}))
        await links.ends.baselines.make()

        east.node.restrict(Restrictions(key_spaces={"patients": []}))
        await world.start("west")
        await asyncio.sleep(10)
        await links.ends.baselines.make()
        await asyncio.sleep(10)

        theirs = west.node.module("links").ends.baselines
        contents = [
            theirs.directory.content(int(row["name"], 16)) for row in theirs.to_json()["held"]
        ]
        assert not any(b"Ann Example" in content for content in contents)
