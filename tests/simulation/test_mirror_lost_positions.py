"""DWCP's own topics are deleted, and the mirror topics stay. In virtual time."""

import pytest

from schemas.errors import LogUnavailableError
from streams import topics
from streams.mirror.mirrormaker.takeover import Takeover
from tests.harness.simulated.either_route import routed
from tests.harness.simulated.mirror_clusters import COPY
from tests.harness.simulated.mirror_commands import (
    HOMEWARD,
    OUTWARD,
    mirrored,
    promote,
    reverse,
    translated,
)
from tests.harness.waiting import pause_s

__all__ = ["routed"]

OWN_TOPICS = (topics.MIRROR, topics.SETTINGS, topics.AUDIT)


async def mirror_and_lose(regions, lost=OWN_TOPICS, **fields):
    await regions.restart(west={"topics": [OUTWARD | fields]})
    await regions.settled()
    await regions.stop()
    for name in lost:
        regions.west.recreate(name)


async def restarted(regions):
    await regions.restart()
    row = await regions.settled()
    assert (row["state"], row["cause"]) == ("stopped", "UnknownPosition")
    return row


@pytest.mark.long_except("direct-fields1-lost1", "direct-fields2-lost0")
@pytest.mark.parametrize("lost", [OWN_TOPICS, [topics.MIRROR]])
@pytest.mark.parametrize("fields", [{}, {"same_name": True}, {"transactions": False}])
async def test_status_names_the_offset_that_repeats_and_skips_nothing(routed, lost, fields):
    routed.produce(routed.east, "a b - c d e")
    await mirror_and_lose(routed, lost, **fields)
    routed.produce(routed.east, "f")
    row = await restarted(routed)
    assert "to go on at offset 6: " in row["reason"]
    assert routed.west.values(row["target"]) == "a b c d e"
    await routed.resume("next")
    row = await routed.settled()
    assert (row["state"], row["warnings"]) == ("up", [])
    assert routed.west.values(row["target"]) == "a b c d e f"
    assert (
        routed.west.values(row["target"], 0, (await translated(routed, 4))["translated"]) == "d e f"
    )


@pytest.mark.long
async def test_one_command_serves_empty_short_and_long_partitions(routed):
    routed.east.grow("t", 3)
    routed.produce(routed.east, "a", ("t", 1))
    routed.produce(routed.east, " ".join(map(str, range(2_500))), ("t", 2))
    await mirror_and_lose(routed)
    for number in range(3):
        routed.produce(routed.east, "new", ("t", number))
    assert "--at next" in (await restarted(routed))["reason"]
    await routed.resume("next")
    assert (await routed.settled())["state"] == "up"
    for number in range(3):
        assert routed.west.values("east.t", number) == routed.east.values("t", number)


@pytest.mark.long_except("direct-b-foreign")
@pytest.mark.parametrize(("at_source", "at_target"), [("a a", ""), ("b", "foreign")])
async def test_no_offset_is_named_if_the_records_leave_a_doubt(routed, at_source, at_target):
    routed.produce(routed.east, "a a", time_ms=1)
    await mirror_and_lose(routed)
    routed.produce(routed.east, at_source, time_ms=1)
    routed.produce(routed.west, at_target, COPY)
    assert "--at next" not in (await restarted(routed))["reason"]


@pytest.mark.long_except("direct")
async def test_an_offset_that_another_replicator_has_outdated_is_not_used(routed):
    routed.produce(routed.east, "a", time_ms=1)
    await mirror_and_lose(routed)
    routed.produce(routed.east, "b c", time_ms=2)
    await restarted(routed)
    routed.produce(routed.west, "b", COPY, time_ms=2)
    await routed.resume("next")
    assert "to go on at offset 2: " in (await routed.settled())["reason"]
    await routed.resume("next")
    assert routed.copied() == "a b c"


@pytest.mark.long_except("linked")
async def test_a_reversal_that_arrives_during_the_search_is_applied(routed, monkeypatch):
    match = Takeover.match

    async def slowly(*arguments):
        await pause_s(15)
        return await match(*arguments)

    await mirrored(routed)
    await promote(routed)
    routed.produce(routed.west, "d")
    monkeypatch.setattr(Takeover, "match", slowly)
    await routed.ask(routed.source, "/mirror", HOMEWARD | {"same_name": True})
    await pause_s(7)
    await reverse(routed)
    assert routed.east.values("t") == "a b c d"


@pytest.mark.long_except("direct")
async def test_a_search_that_keeps_failing_leaves_the_other_choices(routed, monkeypatch):
    async def fail(*_):
        raise LogUnavailableError("no answer")

    routed.produce(routed.east, "a")
    await mirror_and_lose(routed)
    monkeypatch.setattr(Takeover, "match", fail)
    assert "--at earliest" in (await restarted(routed))["reason"]
