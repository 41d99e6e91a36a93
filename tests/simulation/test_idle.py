"""What has nothing to do sleeps, and periodic checks share their requests."""

import asyncio
import gc
import itertools
import sys
from unittest.mock import Mock

import pytest

from connectors.follower import CHECK_S, Follower
from connectors.kafka.transfers import Inflow, Transfer
from connectors.memory import MemoryLog
from connectors.timing import now_s
from dwcp.node.heap import QUIET_COUNT_S, QUIET_OBJECTS, Heap
from streams import topics
from streams.consensus.agent import GroupAgent
from streams.consensus.io.topic import TopicLog, prepare_topics
from streams.consensus.member import HEARTBEAT_MS, SILENCE_MS, Member
from streams.state.partitions.applying.cleaner import PartitionCleaner
from streams.state.partitions.owning.maintenance import EXPIRY_S
from streams.state.queries.search import FREE_S, Search
from tests.harness.memory_region import MemoryRegion, in_background, new_cluster


@pytest.fixture
def calls_of(monkeypatch):
    """Note the time of each call of a function."""

    def spy(owner, name):
        times_s, original = [], getattr(owner, name)

        def noting(*arguments, **options):
            times_s.append(now_s())
            return original(*arguments, **options)

        monkeypatch.setattr(owner, name, noting)
        return times_s

    return spy


@pytest.fixture
async def region():
    region = MemoryRegion("ams")
    for partition in range(4):
        await region.manager.recover(partition)
    yield region
    await region.manager.close()


async def turns_in(seconds):
    loop = asyncio.get_running_loop()
    before = loop.steps
    await asyncio.sleep(seconds)
    return loop.steps - before


async def test_one_question_checks_the_logs_of_all_partitions(region, calls_of):
    questions = calls_of(region.log, "partition_offsets")
    await region.manager.maintenance.watch_logs()
    assert len(questions) == 1


async def test_a_partition_without_deadlines_expires_only_when_its_log_advances(region, calls_of):
    maintenance, expiries = region.manager.maintenance, calls_of(PartitionCleaner, "expire")
    for marks in (1, 2):
        await asyncio.sleep(2)
        await maintenance.mark_time()
        await region.fold()
        for _ in range(4):
            await asyncio.sleep(EXPIRY_S)
            await maintenance.expire()
        assert len(expiries) == marks * len(region.manager.active)


async def test_followers_check_at_the_same_moments_whenever_they_began(calls_of):
    log = MemoryLog(new_cluster())
    first, second = (Follower(log, topics.SETTINGS).each(Mock()) for _ in range(2))
    async with in_background(first):
        await asyncio.sleep(1.3)
        async with in_background(second):
            await asyncio.sleep(1)
            checks = calls_of(log, "topic_ids")
            await asyncio.sleep(2 * CHECK_S)
    assert checks == pytest.approx([CHECK_S, CHECK_S, 2 * CHECK_S, 2 * CHECK_S])


async def test_a_held_fetch_is_not_looked_at_and_leaves_nothing_behind():
    transport = Mock(is_closing=bool, get_extra_info={}.get, get_write_buffer_size=int)
    inflow = Inflow()
    async with in_background(Transfer(transport, inflow, 10).wait(asyncio.Future())):
        await asyncio.sleep(1)
        assert await turns_in(8) <= 2
    assert inflow.on_next_bytes == []


async def test_members_of_a_group_wake_for_heartbeats_and_claim_in_time(calls_of):
    log = MemoryLog(new_cluster())
    await prepare_topics(log, 1, 1)
    leader_log = TopicLog(log, 0)
    leader = GroupAgent("g", leader_log, "a", "")
    follower = GroupAgent("g", TopicLog(log, 0), "b", "")
    async with in_background(leader.run()):
        await asyncio.sleep(1)
        async with in_background(follower.run()):
            await asyncio.sleep(1)
            heartbeats, looks = calls_of(leader_log, "append"), calls_of(Member, "next_entry")
            await asyncio.sleep(10)
            gaps_ms = [1_000 * (b - a) for a, b in itertools.pairwise(heartbeats)]
            assert (min(gaps_ms), max(gaps_ms)) == pytest.approx([HEARTBEAT_MS] * 2, abs=2)
            assert len(looks) <= 4 * len(heartbeats)

            leader_log.append = lambda _: asyncio.sleep(0)
            await asyncio.sleep(heartbeats[-1] + SILENCE_MS / 1_000 - 0.01 - now_s())
            assert not follower.is_leader
            await asyncio.sleep(0.02)
            assert follower.is_leader


async def test_a_search_without_indexes_sleeps(region):
    async with in_background(Search(region.manager.view).run()):
        assert await turns_in(FREE_S - 1) <= 3


@pytest.mark.parametrize(
    ("gc_count", "expected"),
    [((0, 0, 0), 1), ((QUIET_OBJECTS, 0, 0), QUIET_COUNT_S), ((0, 1, 0), QUIET_COUNT_S)],
)
async def test_a_quiet_heap_is_counted_seldom(monkeypatch, calls_of, gc_count, expected):
    monkeypatch.setattr(gc, "get_count", lambda: gc_count)
    monkeypatch.setattr(sys, "getallocatedblocks", int)
    counts, collections = calls_of(sys, "getallocatedblocks"), calls_of(gc, "collect")
    async with in_background(Heap().run()):
        await asyncio.sleep(QUIET_COUNT_S + 0.5)
    assert (len(counts), len(collections)) == (expected, QUIET_COUNT_S)
