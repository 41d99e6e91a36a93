"""What becomes of a former origin's topic and its copies."""

import asyncio

import pytest

from streams.service_logs.io.regions import WATCH
from streams.service_logs.reader import LogReader
from tests.harness.oracles.service_log import check_stranded, require
from tests.harness.simulated.service_logs.calls import TOPIC, entries
from tests.harness.simulated.service_logs.limits import HIDDEN_OVERWRITE, RECORDS_AFTER_GAP
from tests.harness.waiting import until


async def append_each(region, history):
    for entry in history:
        (await region.append([entry])).ok()


async def trim(region, history):
    (await region.store_snapshot(history, trim="true")).ok()
    await asyncio.sleep(4)


def kept(region, origin, history):
    stored = b"".join(region.records(origin))
    return [entry for entry in history if entry.data in stored]


async def check_health(world):
    def troubles():
        rows = [row for region in world for row in region.nodes[0].mirror.to_json()]
        mirrors = [row for row in rows if row["state"] != "up" or row["warnings"]]
        return mirrors + [text for region in world if (text := region.troubles())]

    await asyncio.sleep(12)
    assert not troubles()


@pytest.mark.long
async def test_they_are_trimmed_up_to_the_snapshot_and_serve_a_failback(opted_in):
    a, b, c = opted_in
    history = entries(1, 20)
    (await a.store_snapshot(history[:5], padding=1_000_000)).ok()
    await append_each(a, history[10:])
    (await b.promote()).ok()

    for count in (14, 18):
        await trim(b, history[:count])
        for region in opted_in:
            assert kept(region, a, history) == history[count:]
            assert sum(map(len, region.records(a))) < 1_000
        await a.restart()

    await check_health(opted_in)
    assert (await a.read())["stranded"] is None
    assert (await a.append(entries(21, 21))).reason == "NotOrigin"
    (await a.promote()).ok()
    (await a.append(entries(21, 21), wait="all")).ok()
    await c.restart()
    await c.comes_to_hold(entries(1, 21))
    reader = LogReader()
    for offset, value in enumerate(c.records(a)):
        reader.apply(value, offset)
    assert (reader.epoch.number, reader.index.last_index) == (3, 21)


@pytest.mark.long_except("overwritten")
@pytest.mark.parametrize("first", [13, 16], ids=["overwritten", "appended"])
async def test_a_stranded_tail_stays(opted_in, first):
    a, b, c = opted_in
    await append_each(a, entries(11, 14))
    (await a.append(entries(15, 15), wait="all")).ok()
    await opted_in.separate(a)
    stranded = entries(first, 18, term=2)
    await append_each(a, stranded)
    (await b.promote()).ok()

    await trim(b, entries(1, 30))

    assert not kept(c, a, entries(1, 14))
    await opted_in.reunite()
    await check_health(opted_in)
    for region in opted_in:
        assert kept(region, a, entries(1, 14) + stranded) == stranded
    for _ in range(2):
        assert (await a.read())["stranded"] == {"epoch": 1, "first_index": first, "last_index": 18}
        assert (await a.read(first, origin="a")).entries == stranded
        assert (await a.read(1, origin="a")).reason == "EntriesGone"
        await a.restart()


@pytest.mark.long
@pytest.mark.parametrize("loses_copy", [False, True])
async def test_a_target_that_was_away_reports_no_gap(opted_in, loses_copy):
    a, b, c = opted_in
    await append_each(a, entries(11, 12))
    await c.comes_to_hold(entries(1, 12))
    c.kill()
    await append_each(a, entries(13, 20))
    (await b.promote(force=True)).ok()
    await trim(b, entries(1, 20))
    if loses_copy:
        c.cluster.delete(f"a.{TOPIC}")

    await c.start()

    await check_health(opted_in)
    assert not kept(c, a, entries(1, 11))
    (await a.promote()).ok()
    (await a.append(entries(21, 21), wait="all")).ok()


@pytest.mark.long
async def test_what_is_left_never_becomes_the_log(opted_in):
    a, b, c = opted_in
    await append_each(a, entries(11, 12))
    (await b.promote()).ok()
    await trim(b, entries(1, 12))
    await opted_in.separate(c)
    c.kill()

    c.cluster.delete(f"b.{TOPIC}")

    await c.start()
    assert (await c.read()).status == 404
    assert (await c.promote(force=True)).status == 404


@pytest.mark.long
async def test_a_missing_permission_is_named(opted_in):
    a, b, _ = opted_in
    await append_each(a, entries(11, 12))
    (await b.promote()).ok()
    a.denies_delete = True

    await trim(b, entries(1, 12))

    assert f"DELETE on topic {TOPIC}" in a.troubles()
    assert (await a.read(origin="a")).entries == entries(1, 12)
    a.denies_delete = False
    await until(lambda: not kept(a, a, entries(1, 11)) and not a.troubles(), 60, "the trim")


@pytest.mark.long
@pytest.mark.parametrize("overwriter", "ab")
async def test_the_stranded_range_outlasts_trims_and_takeovers(opted_in, overwriter):
    a, b, c = opted_in
    await opted_in.separate(a)
    (await b.promote()).ok()
    region = opted_in.regions[overwriter]
    (await region.append(entries(8, 10, term=2))).ok()
    (await a.append(entries(11, 12, term=2))).ok()
    await trim(region, entries(1, 7) + entries(8, 10, term=2))
    await region.restart()
    (await c.promote(force=True)).ok()
    b.kill()

    opted_in.blocked.clear()
    await a.restart()

    await a.comes_to_hold((await c.restore()).history)
    assert (await a.read())["stranded"] == {"epoch": 1, "first_index": 8, "last_index": 12}


async def test_a_late_snapshot_of_the_old_origin_does_not_end_the_trims(opted_in):
    a, b, _ = opted_in
    await append_each(a, entries(11, 19))
    (await a.append(entries(20, 20), wait="all")).ok()
    await opted_in.separate(a)
    (await a.store_snapshot(entries(1, 5))).ok()
    (await b.promote()).ok()
    await trim(b, entries(1, 12))
    await opted_in.reunite()
    await until(lambda: b.records(a)[-1] == a.records(a)[-1], 60, "the late records")

    await trim(b, entries(1, 18))

    assert kept(b, a, entries(1, 20)) == entries(19, 20)


@pytest.mark.long
async def test_a_region_stores_an_epoch_before_it_confirms_its_entries(opted_in):
    a, b, _ = opted_in
    await opted_in.separate(a)
    for region in opted_in:
        del region.nodes[0].tunnels.services[WATCH]  # so that no notice tells of the epoch
    (await b.promote()).ok()
    await opted_in.reunite()

    (await b.append(entries(11, 11), wait="all")).ok()

    assert (await a.append(entries(11, 11))).reason == "NotOrigin"


@pytest.mark.long
@HIDDEN_OVERWRITE
async def test_an_entry_that_only_a_snapshot_overwrites_is_stranded(opted_in):
    a, b, _ = opted_in
    await opted_in.separate(a)
    old_history = entries(1, 7) + entries(8, 12, term=2)
    (await a.store_snapshot(old_history)).ok()
    (await b.promote()).ok()
    await opted_in.reunite()

    await a.comes_to_hold(entries(1, 10))

    stranded = (await a.read())["stranded"]
    assert stranded["last_index"] == 12
    check_stranded(stranded, old_history, entries(1, 10), snapshot_index=12)


@pytest.mark.long
@RECORDS_AFTER_GAP
async def test_a_copy_with_a_gap_is_trimmed(opted_in):
    a, b, c = opted_in
    history = entries(1, 30)
    await append_each(a, history[10:12])
    await c.comes_to_hold(history[:12])
    c.kill()
    await append_each(a, history[12:])
    (await b.promote(force=True)).ok()
    await trim(b, history[:20])
    await c.start()
    await c.comes_to_hold(history)

    await trim(b, history[:28])

    assert kept(b, a, history) == history[28:]
    require(kept(c, a, history) == history[28:], "topics are trimmed", kept(c, a, history))
