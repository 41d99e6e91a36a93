"""Stranded entries outlast the trims that delete their records."""

import asyncio

import pytest

from schemas.access_errors import KafkaAccessError
from streams.mirror.rules.rule import Rule
from tests.harness.oracles.service_log import Entry
from tests.harness.simulated.service_logs.calls import TOPIC, entries
from tests.harness.simulated.service_logs.regions import LogWorld, NodeLog
from tests.harness.waiting import until

SHARED = entries(1, 10)
STRANDED = entries(11, 14, term=2)
TAIL = {"epoch": 1, "first_index": 11, "last_index": 14}


async def strand(world, stranded, meanwhile=None):
    """Let a accept entries in a cut, b take over, and a take the log back."""
    a, b, _ = world
    await world.separate(a)
    for entry in stranded:
        (await a.append([entry])).ok()
    if meanwhile:
        (await meanwhile()).ok()
    (await b.promote()).ok()
    await world.reunite()
    await until(lambda: a.records(b) == b.records(b), 60, "the new history")
    (await a.promote()).ok()
    (await a.append(failover=True, wait="all", wait_s=50)).ok()


async def trim(region, history=SHARED):
    answer = (await region.store_snapshot(history, trim="true", wait="all", wait_s=50)).ok()
    await asyncio.sleep(4)
    return answer["trim_error"]


def is_deleted(region, origin, stranded):
    stored = b"".join(region.records(origin))
    return not any(entry.data[:100] in stored for entry in stranded)


def saved_topics(region):
    return [topic for topic in region.cluster.topics() if topic.startswith(f"{TOPIC}.")]


async def read_tail(region, epoch, first_index):
    read = []
    while page := (await region.read(first_index, origin="a", epoch=epoch)).ok().entries:
        read += page
        first_index = page[-1].index + 1
    return read


@pytest.mark.long
async def test_the_first_trim_after_a_failback_saves_them(opted_in):
    a, *_ = opted_in
    stranded = [*STRANDED[:3], Entry(2, 14, b"large " * 300_000)]
    await strand(opted_in, stranded)

    assert not await trim(a)

    for _ in range(2):
        assert (await a.read())["stranded_tails"] == [TAIL]
        for region in opted_in:
            assert is_deleted(region, a, stranded)
            assert await read_tail(region, 1, 11) == stranded
            assert not region.troubles()
            await region.restart()
    (saved,) = saved_topics(a)
    a.cluster.delete(saved)
    await asyncio.sleep(2)
    assert (await a.read())["stranded_tails"] == []
    assert (await a.read(11, origin="a", epoch=1)).status == 404


@pytest.mark.long
async def test_nothing_is_saved_if_nothing_is_stranded(opted_in):
    a, *_ = opted_in
    await strand(opted_in, [])
    assert not await trim(a)
    assert not any(map(saved_topics, opted_in))


@pytest.mark.long
@pytest.mark.parametrize("trims", ["true", "false"])
async def test_a_snapshot_that_includes_some_is_saved_too(opted_in, trims):
    a, *_ = opted_in
    included = SHARED + STRANDED[:2]
    await strand(
        opted_in, STRANDED, meanwhile=lambda: a.store_snapshot(included, 600_000, trim=trims)
    )

    assert not await trim(a)

    await a.restart()
    assert is_deleted(a, a, STRANDED)
    assert (await a.read())["stranded"] == TAIL
    assert (await a.restore(origin="a", epoch=1)).history == SHARED + STRANDED


@pytest.mark.long
async def test_entries_behind_an_empty_snapshot_are_saved(opted_in):
    a, *_ = opted_in
    await strand(opted_in, STRANDED, meanwhile=lambda: a.call("PUT", "/snapshot", index=20, term=2))

    assert not await trim(a)

    assert is_deleted(a, a, STRANDED)
    assert (await a.read(11, origin="a", epoch=1, covered="true")).ok().entries == STRANDED


@pytest.mark.long
@pytest.mark.parametrize("trimmer", "ab")
async def test_each_of_several_failovers_keeps_its_own(opted_in, trimmer):
    a, *_ = opted_in
    trimmer = opted_in.regions[trimmer]
    later = entries(11, 12, term=3)
    await strand(opted_in, STRANDED)
    await strand(opted_in, later)
    (await trimmer.promote()).ok()
    tails = [{"epoch": 3, "first_index": 11, "last_index": 12}, TAIL]
    assert (await a.read())["stranded_tails"] == tails

    assert not await trim(trimmer)

    await a.restart()
    assert is_deleted(a, a, STRANDED + later)
    assert (await a.read())["stranded_tails"] == tails
    assert (await read_tail(a, 1, 11), await read_tail(a, 3, 11)) == (STRANDED, later)


@pytest.mark.long
async def test_a_copy_saves_them_if_their_origin_is_gone(opted_in):
    a, b, c = opted_in
    await strand(opted_in, STRANDED)
    (await a.append(entries(11, 11, term=3), wait="all")).ok()
    a.kill()
    (await b.promote()).ok()

    (await b.store_snapshot(SHARED + entries(11, 11, term=3), trim="true", wait="one")).ok()

    await until(lambda: is_deleted(c, a, STRANDED), 60, "the trim")
    assert await read_tail(c, 1, 11) == STRANDED


async def test_they_outlast_the_logs_own_topic(opted_in):
    a, b, _ = opted_in
    await strand(opted_in, STRANDED)
    assert not await trim(a)

    a.cluster.delete(TOPIC)
    await a.restart()
    (await b.promote(force=True)).ok()

    assert await read_tail(a, 1, 11) == STRANDED
    assert (await a.read(11, origin="a", epoch=3)).status == 404


@pytest.mark.long
async def test_no_mirror_rule_takes_them_past_the_logs_residency(opted_in):
    a, _, c = opted_in
    await strand(opted_in, STRANDED)
    assert not await trim(a)
    await a.restart(residency={"topics": {TOPIC: ["b"]}})
    (saved,) = saved_topics(a)

    await c.nodes[0].mirror.rule_store.save([Rule("a", saved)])

    await asyncio.sleep(20)
    assert f"a.{saved}" not in c.cluster.topics()


async def test_a_trim_waits_until_they_can_be_saved(opted_in, monkeypatch):
    a, *_ = opted_in
    await strand(opted_in, STRANDED)

    async def refuse(*_):
        raise KafkaAccessError("Kafka does not allow us CREATE")

    with monkeypatch.context() as patch:
        patch.setattr(NodeLog, "create_topics", refuse)
        assert "CREATE" in await trim(a)
        assert "stranded" in a.troubles()
        assert await read_tail(a, 1, 11) == STRANDED

    await until(lambda: is_deleted(a, a, STRANDED) and not a.troubles(), 60, "the trim")
    assert await read_tail(a, 1, 11) == STRANDED


@pytest.mark.long
@pytest.mark.parametrize("write_count", [0, 4, 7])
async def test_two_nodes_save_them_at_once_and_one_dies(write_count):
    async with LogWorld(node_count=2) as world:
        a, *_ = world
        (await a.append(SHARED, failover=True, wait="all")).ok()
        included = SHARED + STRANDED[:2]
        await strand(world, STRANDED, meanwhile=lambda: a.store_snapshot(included, 600_000))

        a.writes_until_crash = write_count
        await asyncio.gather(*(a.store_snapshot(SHARED, trim="true") for _ in range(4)))
        a.writes_until_crash = 0
        await a.start()
        assert not await trim(a)

        await a.restart()
        assert is_deleted(a, a, STRANDED)
        assert await read_tail(a, 1, 11) == STRANDED
        assert (await a.restore(origin="a", epoch=1)).history == SHARED + STRANDED
