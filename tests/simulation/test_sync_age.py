"""How old a moving group's synced offset gets, and what that costs. In virtual time."""

import asyncio
import contextlib
from collections import Counter

import pytest

from connectors.log import TopicSpec
from connectors.timing import now_s
from streams.mirror.groups.home_groups import HomeGroups
from streams.mirror.groups.homes import Home
from streams.mirror.groups.remote_groups import ANSWER_S
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.simulated.mirror_world import node_of
from tests.harness.simulated.synced_group import either_route, syncing
from tests.harness.waiting import pause_s

AGE_S = 0.5
QUIET_S = 15  # after which no group is busy
GROUPS = ["billing", *(f"g{number}" for number in range(199))]
IDLE_ROUND = {  # at the home and at the standby together, as release 0.6.0 takes it every 1.5 s
    "queries": 1,
    "groups.listed": 1,
    "groups.active": 1,
    "groups.share_topics_of": 1,
    "groups.commits_of": 3,
    "groups read": 225,
}


def consume(regions, *groups, tp=SOURCE):
    """Commit the end of a partition at the home."""
    for group in groups:
        regions.east.group_offsets.setdefault(group, {})[tp] = regions.east.offsets(tp[0])[tp[1]][1]


def has_read_all(regions, group, tp):
    copy = (f"east.{tp[0]}", tp[1])
    offset = regions.west.group_offsets.get(group, {}).get(copy, 0)
    is_copied = regions.copied(copy) == regions.read(regions.east, tp)
    return is_copied and not regions.read(regions.west, copy, offset)


async def age_s(regions, *groups, tp=SOURCE):
    """Let groups read a new record before it is copied; returns how long until all are synced."""
    regions.write("x", tp)
    consume(regions, *groups, tp=tp)
    began_s = now_s()
    async with asyncio.timeout(10):
        for group in groups:
            while not has_read_all(regions, group, tp):
                await pause_s(0.02)
    return now_s() - began_s


@contextlib.contextmanager
def counting(regions):
    """Count the requests of the offset sync, and the groups that they read."""
    counts = Counter()

    async def count(call):
        if call.is_done and call.name.startswith("groups."):
            counts[call.name] += 1
            if call.name == "groups.commits_of":
                counts["groups read"] += len(call.arguments[0])

    remote = regions.target.group_sync.remote
    fetch = remote.fetch

    def count_query(*arguments, **options):
        counts["queries"] += 1
        return fetch(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(remote, "fetch", count_query)
        for mirror in (regions.source, regions.target):
            patch.setattr(node_of(mirror), "on_call", count)
        yield counts


@pytest.mark.long
@either_route
async def test_a_group_is_followed_from_its_first_commit_on(regions, is_direct):
    regions.east.groups_with_members.add("billing")
    async with syncing(regions, is_direct=is_direct):
        for silence_s in (QUIET_S, 0.1, 0.7, 1.1, 5, 5.3, QUIET_S + 0.8):
            await pause_s(silence_s)
            assert await age_s(regions, "billing") <= AGE_S


@pytest.mark.long
@either_route
async def test_a_reader_of_a_backlog_is_followed_without_members_or_new_records(regions, is_direct):
    async with syncing(regions, is_direct=is_direct):
        regions.write("c d e f g h")
        await pause_s(QUIET_S)
        regions.east.group_offsets["billing"][SOURCE] = 2
        await pause_s(5)
        for offset in range(3, 7):
            regions.east.group_offsets["billing"][SOURCE] = offset
            await pause_s(AGE_S)
            assert regions.read(
                regions.west, COPY, regions.west.group_offsets["billing"][COPY]
            ) == (regions.read(regions.east, SOURCE, offset))
            await pause_s(5 - AGE_S)


@pytest.mark.long
async def test_a_long_link_adds_only_its_delay(mirrors):
    mirrors.world.delay_ms = 150
    mirrors.east.create(TopicSpec("t", 1))
    mirrors.east.groups_with_members.add("billing")
    mirrors.start_both()
    async with syncing(mirrors, is_direct=False):
        for number in range(12):
            await pause_s(number / 20)
            assert await age_s(mirrors, "billing") <= AGE_S + 0.15


@pytest.mark.long
async def test_groups_are_followed_by_whichever_nodes_share_them(regions):
    regions.east.grow("t", 2)
    regions.world["east"].node_count = 2
    await regions.add_node()
    second = regions.start("east")
    for node in (regions.target, *regions.others):
        regions.link(second, node)
    for node in (second, *regions.others):
        node.homes.learn(Home("*", "east"))
    groups = GROUPS[:8]
    consume(regions, *groups)
    regions.east.groups_with_members.update(groups)
    await regions.joined()
    async with syncing(regions, is_direct=False):
        for number in range(6):
            await pause_s(0.7)
            assert await age_s(regions, *groups, tp=("t", number % 2)) <= AGE_S

        await regions.stop(second, regions.target)  # now each answer takes a look at all groups
        with counting(regions) as counts:
            await pause_s(2.9)
        assert counts["queries"] <= 3


async def test_a_home_of_an_older_release_is_followed_at_its_own_pace(regions, monkeypatch):
    monkeypatch.setattr(HomeGroups, "_await_busy", lambda *_: asyncio.sleep(0))
    async with syncing(regions, is_direct=False):
        ages_s = [await age_s(regions, "billing") for _ in range(4)]
    assert AGE_S < max(ages_s) <= 1.5 + AGE_S


@pytest.mark.long
async def test_a_home_with_a_slow_kafka_answers_from_its_last_poll(regions):
    async def hold(call):
        if call.name == "groups.commits_of":
            await pause_s(15)

    async with syncing(regions, is_direct=False):
        await age_s(regions, "billing")
        node_of(regions.source).on_call = hold
        for _ in range(25):
            await pause_s(1)
            assert regions.target.group_sync.not_synced() == []


async def test_a_group_that_is_ahead_follows_the_copy_and_is_behind_only_if_that_lasts(regions):
    regions.east.groups_with_members.add("billing")
    async with syncing(regions, is_direct=False):
        sync = regions.target.group_sync
        for _ in range(60):  # it is ahead at every look
            regions.write("x")
            consume(regions, "billing")
            await pause_s(0.05)
            assert sync.not_synced() == []

        regions.east.group_offsets["billing"][SOURCE] += 5
        await pause_s(1)
        assert sync.not_synced() == []
        (row,) = await sync.rows()  # as a failover asks
        assert "arriving" not in row["partitions"][0]
        await pause_s(3)
        assert [row["state"] for row in sync.not_synced()] == ["behind"]
        for _ in range(4):
            regions.write("y")
            await pause_s(AGE_S)
            assert has_read_all(regions, "billing", SOURCE)
            assert [row["state"] for row in sync.not_synced()] == ["behind"]
        regions.write("y z")
        await pause_s(AGE_S)
        assert regions.read(regions.west, COPY, regions.west.group_offsets["billing"][COPY]) == "z"
        assert sync.not_synced() == []


@pytest.mark.long
@either_route
async def test_idle_groups_cost_no_more_than_polling(regions, is_direct):
    regions.east.create(TopicSpec("unread", 1))
    regions.east.group_offsets |= {group: {SOURCE: 1} for group in GROUPS}
    regions.east.groups_with_members.update(GROUPS[:100])
    async with syncing(regions, is_direct=is_direct, pattern="*"):
        await pause_s(QUIET_S + 0.1)  # so that the count does not begin within a round
        with counting(regions) as counts:
            for _ in range(4):
                regions.write("x", ("unread", 0))
                await pause_s(1.49)
    counts["groups.active"] -= is_direct  # its rare look for processes that mirror the same source
    assert counts["queries"]
    assert counts <= Counter({request: 4 * count for request, count in IDLE_ROUND.items()})


@pytest.mark.long
async def test_many_moving_groups_have_a_bounded_cost(regions):
    regions.east.group_offsets |= {group: {SOURCE: 1} for group in GROUPS}
    regions.east.groups_with_members.update(GROUPS)
    async with syncing(regions, is_direct=False):
        for step in range(10):  # each commits once a second
            assert await age_s(regions, *GROUPS[step % 5 :: 5]) <= AGE_S
        with counting(regions) as counts:
            for _ in range(60):  # and then all the time
                regions.write("x")
                consume(regions, *GROUPS)
                await pause_s(0.05)
    assert 0 < counts["queries"] <= 7  # in 3 s; one for each 0.2 s would be 15
    assert counts["groups.commit"] <= counts["queries"] * len(GROUPS)


@pytest.mark.long
async def test_a_home_that_falls_silent_is_unknown_after_one_unanswered_query(regions):
    async def never_answer(*_):
        await asyncio.Event().wait()

    async with syncing(regions, is_direct=False):
        await age_s(regions, "billing")
        regions.source.group_sync.queries.handlers["groups"] = never_answer
        await pause_s(ANSWER_S + 2)
        (row,) = regions.target.group_sync.not_synced()
        assert row["state"] == "unknown"
        assert "east does not answer" in row["reason"]
