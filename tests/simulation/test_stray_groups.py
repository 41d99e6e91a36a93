"""Nothing passes while a selected group consumes at the source without being synced."""

import asyncio
import contextlib
from unittest.mock import AsyncMock

import pytest

from connectors.log import TopicSpec
from schemas.errors import LogUnavailableError
from streams.mirror.groups.homes import Home
from tests.harness.simulated.mirror_clusters import SOURCE
from tests.harness.simulated.planned_move import cut_over, drill, readiness
from tests.harness.simulated.synced_group import syncing
from tests.harness.waiting import pause_s


@pytest.fixture(params=["linked", "direct", "both files"])
async def failed_over(regions, request):
    """All groups and their rule have moved to west, while east is still the source of `t`."""
    regions.is_direct = request.param != "linked"
    async with contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context
        await enter(syncing(regions, is_direct=regions.is_direct, same_name=True))
        regions.nodes = [regions.target]
        if request.param == "both files":
            regions.configs["east"] = {
                "topics": [{"from": "west", "topic": "u", "same_name": True}]
            }
            regions.west.create(TopicSpec("u", 1))
            await enter(regions.reading("west"))
        await pause_s(15)
        for batch in ({"only": ["billing"]}, {}):
            await regions.ask(regions.target, "/mirror/failover", {"all": True} | batch)
        await pause_s(15)
        if request.param != "direct":
            regions.nodes.append(regions.source)
        yield regions


async def outward(*nodes):
    await pause_s(15)
    return next(row for row in (await readiness(*nodes))["directions"] if row["from"] == "east")


def start_a_new_group(east):
    east.group_offsets["new"] = {SOURCE: 1}
    return "new"


def restart_the_consumers(east):
    east.groups_with_members.add("billing")
    return "billing"


def commit_without_joining(east):
    east.group_offsets["billing"][SOURCE] = 2
    return "billing"


@pytest.mark.long
@pytest.mark.parametrize(
    "consume", [start_a_new_group, restart_the_consumers, commit_without_joining]
)
async def test_it_fails_until_the_group_is_synced(failed_over, consume):
    regions = failed_over
    assert (await outward(*regions.nodes))["verdict"] == "ready"

    name = consume(regions.east)

    for nodes in (regions.nodes, [regions.target]):
        direction = await outward(*nodes)
        assert (direction["verdict"], direction["groups"]["inexact"]) == ("at risk", 1)
    (problem,) = (await drill(regions))["problems"]
    assert problem.startswith(f"group {name}: it consumes in east")
    assert problem in (await cut_over(regions, is_direct=regions.is_direct))["problems"]

    if name == "billing":
        await regions.ask(regions.target, "/mirror/groups/remove", {"group": name})
    await regions.ask(regions.target, "/mirror/groups", {"group": name, "home": "east"})
    assert (await outward(*regions.nodes))["verdict"] == "ready"


@pytest.mark.long
async def test_a_group_that_goes_on_at_its_new_home_is_no_stray(failed_over):
    for word in "cd":
        failed_over.write(word)
        await pause_s(5)
        last = failed_over.west.records("t")[-1]
        failed_over.west.group_offsets["billing"][SOURCE] = last.offset + 1
        assert (await outward(*failed_over.nodes))["verdict"] == "ready"


@pytest.mark.long_except("direct-True")
@pytest.mark.parametrize("is_slow", [False, True])
async def test_groups_that_cannot_be_read_are_unknown(failed_over, is_slow):
    async def fail(*_):
        await asyncio.sleep(10 * is_slow)
        raise LogUnavailableError("no coordinator")

    failed_over.target.clusters.consumers = AsyncMock(side_effect=fail)

    for _ in range(2):
        assert (direction := await outward(failed_over.target))["verdict"] == "unknown"
    assert direction["groups_doubt"] == "no coordinator"
    assert not (await drill(failed_over))["ok"]


@pytest.mark.long
@pytest.mark.parametrize("failed_over", ["linked"], indirect=True)
async def test_the_source_alone_does_not_vouch_for_groups_with_another_home(failed_over):
    start_a_new_group(failed_over.east)
    assert (await outward(failed_over.source))["verdict"] == "unknown"


@pytest.mark.long
async def test_a_rule_that_only_the_standby_has_is_not_ready(regions):
    regions.east.group_offsets |= {"billing": {SOURCE: 1}, "unselected": {SOURCE: 1}}
    regions.target.homes.learn(Home("bill*", "east"))
    regions.source.homes.is_foreign = lambda _: True  # so the link cannot teach it the rule
    await regions.mirror("a b")

    direction = await outward(regions.target)

    assert (direction["verdict"], direction["groups"]["unknown"]) == ("unknown", 1)
    assert "same group rules" in (await drill(regions))["problems"][0]
