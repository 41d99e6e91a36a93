"""The mirror of a service log that its origin or its target trims. In virtual time."""

import asyncio

import pytest

from connectors.errors import TopicIdChangedError
from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.access_errors import KafkaAccessError
from schemas.errors import OffsetOutOfRangeError
from streams.mirror.inspection.purges import trim
from streams.mirror.inspection.trim_notes import load_notes
from streams.mirror.rules.rule import Rule
from streams.settings_topic import SettingsView
from streams.topics import SETTINGS, service_log_spec
from tests.harness.simulated.mirror_commands import row_in, verify
from tests.harness.simulated.mirror_regions import route
from tests.harness.simulated.mirror_routes import LINE, mirroring, row, values
from tests.harness.simulated.topology import simulated
from tests.harness.waiting import pause_s

LOG = "dwcp.wal.raft"
COPY = f"east.{LOG}"
ROUTES = ["link", "fallback", "direct"]


async def mirrored(regions, words="a"):
    regions.topic = LOG
    regions.east.create(service_log_spec(LOG, 1))
    await regions.mirror(words, LOG, priority="control")


async def away_during(regions, words):
    await mirrored(regions)
    await regions.stop(regions.source, regions.target)
    regions.write(words)


async def trim_to(cluster, topic, word):
    (offset,) = (r.offset for r in cluster.records(topic) if r.value == word.encode())
    await trim(SettingsView(MemoryLog(cluster)), topic, offset)


async def outcome(regions):
    await pause_s(30)
    status = row_in(regions.target, LOG)
    warnings = (text.partition(":")[0] for text in status["warnings"])
    return status["cause"] or status["state"], regions.copied(), *warnings


@pytest.mark.long
@pytest.mark.parametrize("kind", ROUTES)
async def test_a_target_that_was_away_passes_a_trim_and_trims_itself(regions, kind):
    await away_during(regions, "b c d e")
    await trim_to(regions.east, LOG, "c")
    await trim_to(regions.east, LOG, "d")
    async with route(regions, kind):
        assert await outcome(regions) == ("up", "a d e")
        await trim_to(regions.west, COPY, "d")
        regions.write("f")
        assert await outcome(regions) == ("up", "d e f")


@pytest.mark.long
@simulated
async def test_trims_behind_a_tunnel():
    line = await mirroring(LINE[:2], {"c": [Rule("a", LOG, priority="control")]})
    origin = line["a"].cluster
    origin.create(service_log_spec(LOG, 1))
    origin.append(LOG, 0, NewRecord(None, b"a"))
    await line.until(lambda: values(line["c"], f"a.{LOG}"), 30, "the copy")
    for value in (b"b", b"c"):
        origin.append(LOG, 0, NewRecord(None, value))
    await trim(SettingsView(MemoryLog(origin)), LOG, 2)
    await line.until(lambda: values(line["c"], f"a.{LOG}") == [b"a", b"c"], 30, "the gap")
    await trim(SettingsView(MemoryLog(line["c"].cluster)), f"a.{LOG}", 1)
    await line.sleep(20)

    status = row(line["c"], LOG)
    assert (status["state"], status["warnings"]) == ("up", [])


@pytest.mark.long
@pytest.mark.parametrize("noted", [0, 2])
async def test_no_other_gap_is_passed(regions, noted):
    await away_during(regions, "b c d")
    regions.east.create(service_log_spec(f"{LOG}2", 1))
    regions.east.write(f"{LOG}2", "a b c d")
    await trim_to(regions.east, f"{LOG}2", "d")
    await trim(SettingsView(MemoryLog(regions.east)), LOG, noted)
    regions.east.truncate(LOG, 0, 3)
    regions.connect()
    assert await outcome(regions) == ("RetentionOverrun", "a")


async def test_a_note_about_an_earlier_topic_covers_nothing(regions):
    east = regions.east
    east.create(service_log_spec(LOG, 1))
    east.write(LOG, "v w x y z")
    await trim_to(east, LOG, "z")
    old_id = east.topic_id(LOG)
    east.delete(LOG)
    await away_during(regions, "b c d")
    east.truncate(LOG, 0, 3)
    with pytest.raises(TopicIdChangedError):
        await trim(SettingsView(MemoryLog(east)), LOG, 4, topic_id=old_id)
    with pytest.raises(OffsetOutOfRangeError):
        await trim(SettingsView(MemoryLog(east)), LOG, 5)
    regions.connect()
    assert await outcome(regions) == ("RetentionOverrun", "a")


@pytest.mark.long
async def test_a_slow_node_does_not_lower_the_note(regions):
    class LateLog(MemoryLog):
        async def append(self, *arguments):
            await pause_s(1)
            return await super().append(*arguments)

    east = regions.east
    await away_during(regions, "b c d e")
    await asyncio.gather(
        trim(SettingsView(LateLog(east)), LOG, 2), trim(SettingsView(MemoryLog(east)), LOG, 3)
    )
    east.compact((SETTINGS, 0))
    regions.connect()
    assert await outcome(regions) == ("up", "a d e")

    await trim_to(east, LOG, "e")
    assert [note.offset for note in await load_notes(SettingsView(MemoryLog(east)))] == [4]


async def test_a_copy_trims_while_its_origin_may_not(regions):
    await mirrored(regions, "a b c")
    regions.east.undeletable_topics.add(LOG)
    with pytest.raises(KafkaAccessError, match=f"DELETE on topic {LOG}"):
        await trim_to(regions.east, LOG, "b")
    await trim_to(regions.west, COPY, "b")
    await regions.restart()
    assert await outcome(regions) == ("up", "b c")

    regions.west.truncate(COPY, 0, 2)
    assert await outcome(regions) == ("up", "c", "TargetTrimmed")


@pytest.mark.long_except("trimmed2")
@pytest.mark.parametrize("trimmed", [[LOG], [COPY], [LOG, COPY]])
async def test_verify_compares_what_both_still_hold(regions, trimmed):
    await mirrored(regions)
    for words in (*["x"] * 39, "b c d", "e"):
        regions.write(words)
        await pause_s(0.5)
    for topic in trimmed:
        await trim_to(regions.east if topic == LOG else regions.west, topic, "c")

    result = await verify(regions)
    assert (result["ok"], result["records"]) == (True, 3 if COPY in trimmed else 1)
    regions.west.write(COPY, "foreign")
    assert not (await verify(regions))["ok"]


@pytest.mark.long
async def test_a_copy_gets_small_segments(regions):
    await mirrored(regions)
    assert regions.west.inspect(COPY).own_settings["segment.bytes"] == str(64 << 20)


async def test_a_copy_does_without_small_segments(regions):
    regions.west.refused_settings.add("segment.bytes")
    await mirrored(regions)
    assert await outcome(regions) == ("up", "a")
