"""Drills on topics with a prefix, compaction or a past, and on flows in both directions."""

import asyncio

import pytest

from connectors.log import TopicSpec
from streams.mirror.rules.rule import Rule
from tests.harness.acls import APPLICATIONS, acls, enforce, of_rows, stored
from tests.harness.simulated.mirror_clusters import SOURCE
from tests.harness.simulated.mirrormaker import left_by_mirrormaker
from tests.harness.simulated.planned_move import (
    add,
    cut_over,
    drill,
    linked,
    locked,
)
from tests.harness.simulated.synced_group import either_route, syncing
from tests.harness.waiting import pause_s

__all__ = ["linked", "locked"]


def counts(report):
    return report["lost"], report["would_skip"], report["would_repeat"], report["problems"]


async def two_way(regions):
    regions.west.create(TopicSpec("w", 1))
    regions.west.write("w", "x y z")
    await regions.source.rule_store.save([Rule("west", "*")])
    await regions.target.rule_store.save([Rule("east", "*")])
    await pause_s(15)
    regions.east.group_offsets["billing"]["west.w", 0] = 1
    await pause_s(15)


@pytest.mark.long_except("{'same_name': True}-direct")
@either_route
@pytest.mark.parametrize("options", [{}, {"same_name": True}, {"transactions": False}], ids=str)
async def test_idle_and_empty_topics_pass(regions, is_direct, options):
    async with syncing(regions, is_direct=is_direct, **options):
        await add(regions, "empty", 2)
        regions.east.group_offsets["billing"]["empty", 0] = 0
        await pause_s(15)
        assert counts(await drill(regions)) == (0, 0, 0, [])


@pytest.mark.long
@pytest.mark.parametrize("words", ["", "c d"])
async def test_reversed_topics_pass(linked, words):
    await add(linked, "empty", 2)
    assert (await cut_over(linked, topic="*"))["ok"]
    linked.west.write("t", words)
    await pause_s(20)
    assert counts(await drill(linked, back=True)) == (0, 0, 0, [])


@pytest.mark.long
@pytest.mark.parametrize(("copied", "repeats"), [("a b c", 0), ("a b b c", 1), ("a b c d", 0)])
async def test_a_topic_that_mirrormaker_began_passes(regions, copied, repeats):
    left_by_mirrormaker(regions, "a b c d", copied, 3)
    async with syncing(regions, is_direct=True):
        await pause_s(60)
        lost, skipped, repeated, problems = counts(await drill(regions))
        assert (lost, skipped, problems) == (0, 0, [])
        assert repeated <= repeats


@pytest.mark.long_except("False")
@pytest.mark.parametrize("same_name", [False, True])
async def test_our_own_heartbeats_are_no_loss(regions, same_name):
    def config(source):
        rule = {"from": source, "topic": "*", "same_name": same_name}
        return {"topics": [rule], "mirrormaker": {source: {}}}

    await regions.restart(east=config("west"), west=config("east"))
    await pause_s(60)
    assert counts(await drill(regions)) == (0, 0, 0, [])
    assert not same_name or (await cut_over(regions, topic="*"))["ok"]


@pytest.mark.long
async def test_first_records_that_arrive_meanwhile_are_no_repeats(regions):
    async with syncing(regions, is_direct=False):
        await add(regions, "empty")
        regions.east.group_offsets["billing"]["empty", 0] = 0
        await pause_s(15)
        running = asyncio.create_task(drill(regions))
        await pause_s(5)
        regions.east.write("empty", "x y z")
        assert counts(await running) == (0, 0, 0, [])


@pytest.mark.long
@pytest.mark.parametrize("side", ["east", "west"])
@pytest.mark.parametrize("during", [False, True])
async def test_compaction_is_no_skip(regions, side, during):
    regions.east.set_settings("t", {"cleanup.policy": "compact"})
    async with syncing(regions, is_direct=False, same_name=True):
        running = asyncio.create_task(drill(regions)) if during else drill(regions)
        await pause_s(4)
        regions.write("c")
        await pause_s(3)
        regions.kafka[side].compact(SOURCE)
        result = counts(await running)
        assert result[1::2] == (0, []), result


async def test_a_group_that_reads_both_directions_passes(regions):
    async with syncing(regions, is_direct=False):
        await two_way(regions)
        assert counts(await drill(regions)) == (0, 0, 0, [])


@pytest.mark.long
async def test_such_a_group_needs_rights_on_the_original(locked):
    await enforce(locked.east, *APPLICATIONS, "billing READ topic west.w")
    await enforce(locked.west, "billing READ topic east.t", "billing READ group billing")
    async with syncing(locked, is_direct=False):
        await two_way(locked)
        report = await drill(locked)
        assert of_rows(report["missing_rights"]) == acls("billing READ topic w")


async def test_a_grant_does_not_open_the_standbys_own_topic(locked):
    locked.west.create(TopicSpec("t", 1))
    await enforce(locked.east, "billing READ topic t", "ops DELETE,ALTER topic t")
    async with syncing(locked, is_direct=False):
        await drill(locked, grant=True)
    assert not sorted(
        (a.principal, a.operation) for a in await stored(locked.west) if a.name == "t"
    )


async def test_a_rule_that_matches_no_group_is_named(regions):
    regions.east.hidden_groups.add("billing")
    async with syncing(regions, is_direct=False, groups="bill*"):
        report = await drill(regions)
        assert "no consumer group in east matches" in report["warnings"][0]


async def test_without_a_position_the_loss_is_unknown(regions):
    left_by_mirrormaker(regions, "a b c d", "a b c", 3)
    await regions.target.rule_store.save([Rule("east", "t")])
    await pause_s(2)
    assert (await drill(regions))["lost"] is None


@pytest.mark.long
@either_route
async def test_records_that_no_acl_explains_leave_the_permissions_unknown(locked, is_direct):
    """As under RBAC, where role bindings give access."""
    await enforce(locked.east)
    async with syncing(locked, is_direct=is_direct):
        await add(locked, "empty")
        (problem,) = (await drill(locked))["problems"]
        assert "no ACL in east allows writes to t," in problem
        assert (await drill(locked, ignore=["User:*"]))["ok"]
