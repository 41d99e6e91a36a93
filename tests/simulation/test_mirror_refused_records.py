"""A mirror topic refuses a record, and later accepts it. In virtual time."""

import pytest

from connectors.errors import RecordRefusedError
from connectors.log import NewRecord
from streams.mirror.target.partition import Phase
from tests.harness.simulated.either_route import routed
from tests.harness.simulated.mirror_clusters import SOURCE
from tests.harness.waiting import pause_s

__all__ = ["routed"]

LARGE = "x" * 500
SMALL_LIMIT, LARGE_LIMIT = ({"max.message.bytes": size} for size in ("200", "3000"))
AS_MIRRORMAKER = {"follow_settings": True, "defaults_from": "target"}


async def states_during(regions, seconds):
    states = set()
    for _ in range(seconds * 20):
        await pause_s(0.05)
        states.add(regions.row()["state"])
    return states


async def stop_at_a_large_record(regions, **options):
    await regions.mirror("a", **options)
    regions.west.set_settings("east.t", SMALL_LIMIT)
    regions.write(f"{LARGE} z")
    return await regions.settled()


@pytest.mark.long_except("direct-before1-after1")
@pytest.mark.parametrize(
    ("before", "after"),
    [(SMALL_LIMIT, LARGE_LIMIT), ({"cleanup.policy": "compact"}, {"cleanup.policy": "delete"})],
)
async def test_a_record_that_overtakes_the_sources_setting_stops_nothing(routed, before, after):
    routed.east.set_settings("t", before)
    await routed.mirror("a", **AS_MIRRORMAKER)
    await pause_s(2)  # between two looks at the source's settings
    routed.east.set_settings("t", after)
    routed.east.append(*SOURCE, NewRecord(None, LARGE.encode()))
    routed.write("z")
    states = await states_during(routed, 15)
    assert ("waiting" in states, "stopped" in states) == (True, False)
    assert (routed.row()["state"], routed.copied()) == ("up", f"a {LARGE} z")


@pytest.mark.long
@pytest.mark.parametrize("transactions", [True, False])
async def test_it_stays_stopped_until_the_mirror_topic_is_altered(routed, transactions):
    reason = (await stop_at_a_large_record(routed, transactions=transactions))["reason"]
    assert reason.index("raise max.message.bytes") < reason.index("--at next")
    assert await states_during(routed, 80) == {"stopped"}
    routed.west.set_settings("east.t", LARGE_LIMIT)
    row = await routed.settled()
    assert (row["state"], row["warnings"], routed.copied()) == ("up", [], f"a {LARGE} z")


@pytest.mark.long_except("direct")
async def test_a_limit_that_cannot_be_followed_stops_it_until_it_can(routed):
    routed.west.refused_settings.add("max.message.bytes")
    routed.east.set_settings("t", LARGE_LIMIT)
    row = await stop_at_a_large_record(routed, **AS_MIRRORMAKER)
    assert (row["state"], row["cause"]) == ("stopped", "RecordTooLarge")
    routed.west.refused_settings.clear()
    await pause_s(30)
    assert routed.copied() == f"a {LARGE} z"


@pytest.mark.long
async def test_a_refusal_that_no_setting_shows_is_retried_ever_less_often(routed, monkeypatch):
    attempts = []

    def refuse(tp, record):
        attempts.append(record.offset)
        return RecordRefusedError(*tp, record.offset, "INVALID_TIMESTAMP")

    await routed.mirror("a")
    monkeypatch.setattr(routed.west, "refusal", refuse)
    routed.write("b")
    await pause_s(120)
    assert attempts == [1] * 4
    monkeypatch.undo()
    await pause_s(80)
    assert (routed.row()["state"], routed.copied()) == ("up", "a b")


@pytest.mark.long
async def test_a_record_can_be_left_out_during_a_retry(routed):
    await stop_at_a_large_record(routed)
    await routed.stop(routed.source, routed.target)
    await pause_s(40)
    assert routed.task().partitions[SOURCE].phase is Phase.COPYING
    await routed.resume("next")
    routed.connect()
    assert ((await routed.settled())["state"], routed.copied()) == ("up", "a z")
