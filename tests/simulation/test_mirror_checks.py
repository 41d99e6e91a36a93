"""A mirror topic equals its source, or status names the cause. In virtual time."""

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from connectors.timing import wall_ms
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.waiting import pause_s

COMPACT = {"cleanup.policy": "compact"}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_truncated_source_stops_although_it_has_grown_back(pair, restarts):
    await pair.mirror("a b c")
    if restarts:
        await pair.stop(pair.target)
    pair.east.cut_end(*SOURCE, 1)
    pair.write("x y z")
    if restarts:
        pair.start_target()
    row = await pair.settled()
    assert (row["state"], row["cause"], row["lag_records"]) == ("stopped", "LogTruncated", None)
    assert pair.copied() == "a b c"
    await pair.resume("next")
    assert pair.copied() == "a b c x y z"


@pytest.mark.parametrize("then", ["idle", "written", "restarted", "overwritten"])
async def test_a_truncated_target_stops_and_is_refilled_from_the_first_lost_record(pair, then):
    await pair.mirror("a b c")
    if then == "restarted":
        await pair.stop(pair.target)
        pair.start_target()
    pair.west.cut_end(*COPY, 1)
    for _ in range(5 if then == "overwritten" else 0):
        pair.west.append(*COPY, NewRecord(b"k", b"aborted"), is_aborted=True)
    if then == "written":
        pair.write("d")
    assert await pair.verdict() == ("stopped", "TargetTruncated")
    assert pair.copied() == "a"
    await pair.resume("earliest")
    assert pair.copied() == ("a b c d" if then == "written" else "a b c")
    assert await pair.verdict() == ("up", "")


async def test_nothing_of_a_quickly_recreated_source_is_copied_before_the_stop(pair):
    await pair.mirror("a b")
    pair.east.recreate("t")
    pair.write("w x y z")
    assert await pair.verdict() == ("stopped", "TopicRecreated")
    await pair.resume("earliest")
    assert pair.copied() == "a b w x y z"


@pytest.mark.parametrize("later", ["", "c"])
@pytest.mark.parametrize("fault", ["recreate", "delete"])
async def test_a_lost_mirror_topic_is_filled_again(pair, fault, later):
    await pair.mirror("a b")
    getattr(pair.west, fault)("east.t")
    pair.write(later)
    assert await pair.verdict() == ("up", "")
    assert pair.copied() == f"a b {later}".strip()


@pytest.mark.parametrize("before", ["", "a b"])
@pytest.mark.parametrize("cause", ["RecordRefused", "CorruptBatch"])
async def test_all_before_a_bad_record_is_copied_and_next_passes_only_it(pair, cause, before):
    pair.write(before)
    offset = pair.east.append(*SOURCE, NewRecord(None, b"bad"))
    if cause == "CorruptBatch":
        pair.east.corrupt(*SOURCE, offset)
    else:
        pair.east.set_settings("t", COMPACT)
    row = await pair.mirror("z")
    assert (row["state"], row["cause"], row["lag_records"]) == ("stopped", cause, 2)
    assert (pair.copied(), row["partitions"]["0"]["offset"]) == (before, offset)
    await pair.resume("next")
    assert pair.copied() == f"{before} z".strip()
    assert await pair.verdict() == ("up", "")


async def test_a_backlog_drains_through_transactions_that_take_only_part_of_it(pair):
    pair.west.batches_per_transaction = 3
    for number in range(50):
        pair.write(str(number))
        pair.east.append(*SOURCE, NewRecord(b"k", b"ends the batch"), is_aborted=True)
    row = await pair.mirror("")
    assert pair.copied().split() == [str(number) for number in range(50)]
    assert (row["state"], row["lag_records"], row["records"]) == ("up", 0, 50)


@pytest.mark.parametrize(
    ("source", "name", "wrong", "right"),
    [
        ({}, "cleanup.policy", "compact", "delete"),
        ({}, "cleanup.policy", "delete, compact", "delete"),
        (COMPACT, "cleanup.policy", "compact,delete", "compact"),
        (COMPACT, "cleanup.policy", "delete", "compact"),
        ({}, "message.timestamp.type", "LogAppendTime", "CreateTime"),
        ({}, "retention.ms", "1000", "604800000"),
        ({}, "retention.bytes", "1000", "-1"),
        (COMPACT, "delete.retention.ms", "1", "86400000"),
        (COMPACT | {"min.compaction.lag.ms": "9"}, "min.compaction.lag.ms", "0", "9"),
    ],
)
@pytest.mark.parametrize("where", ["topic", "broker"])
async def test_a_target_that_would_drop_or_change_records_is_corrected(
    pair, where, source, name, wrong, right
):
    pair.east.set_settings("t", source)
    own = {"segment.ms": "5"}
    (own if where == "topic" else pair.west.default_settings)[name] = wrong
    pair.west.create(TopicSpec("east.t", 1, 1, own))
    row = await pair.mirror("a")
    settings = pair.west.describe("east.t").settings
    assert (settings[name], settings["segment.ms"]) == (right, "5")
    assert (row["state"], row["warnings"], pair.copied()) == ("up", [], "a")


async def test_a_correction_that_may_be_too_late_is_named_until_it_is_cleared(pair):
    await pair.mirror("a")
    await pair.stop(pair.target)
    pair.west.set_settings("east.t", {"message.timestamp.type": "LogAppendTime"})
    for _ in range(2):
        pair.start_target()
        assert (await pair.settled())["reason"].startswith("SettingCorrected: east.t had message")
        await pair.stop(pair.target)
    pair.start_target()
    await pair.settled()
    await pair.resume("")
    assert pair.row()["warnings"] == []


@pytest.mark.parametrize("meanwhile", ["pause", "no leader"])
async def test_a_correction_is_named_whatever_happens_while_it_is_made(pair, meanwhile):
    async def alter(topic, settings):
        if meanwhile == "pause":
            await pair.target.rule_store.save([Rule("east", "t", paused=True)])
        else:
            pair.west.leaderless.add(COPY)
        return await MemoryLog.alter_topic_settings(pair.target.log, topic, settings)

    await pair.mirror("a")
    pair.target.log.alter_topic_settings = alter
    pair.west.set_settings("east.t", {"message.timestamp.type": "LogAppendTime"})
    await pair.settled()
    pair.west.leaderless.clear()
    assert (await pair.mirror("b"))["reason"].startswith("SettingCorrected")


async def test_a_target_that_cannot_be_corrected_is_stopped_until_it_is_altered(pair):
    await pair.mirror("a")
    pair.west.set_settings("east.t", COMPACT)
    pair.west.refused_settings.add("cleanup.policy")
    assert await pair.verdict() == ("stopped", "TopicMismatch")
    pair.write("b")
    assert ((await pair.settled())["lag_records"], pair.copied()) == (1, "a")
    pair.west.set_settings("east.t", {})
    assert (await pair.verdict(), pair.copied()) == (("up", ""), "a b")
    assert pair.row()["reason"].startswith("SettingCorrected")


async def test_keep_retention_leaves_a_shorter_retention_and_names_it(pair):
    pair.west.create(TopicSpec("east.t", 1, 1, {"retention.ms": "1000"}))
    row = await pair.mirror("a", keep_retention=True)
    assert pair.west.describe("east.t").settings["retention.ms"] == "1000"
    assert row["reason"].startswith("ShorterRetention")


async def test_a_refused_setting_costs_only_that_setting(pair):
    pair.east.set_settings("t", {"vendor.option": "1", "segment.ms": "7"})
    pair.west.refused_settings |= {"vendor.option", "unclean.leader.election.enable"}
    (warning,) = (await pair.mirror("a"))["warnings"]
    assert warning.startswith("SettingRefused: east.t cannot have vendor.option=1")
    assert (pair.west.describe("east.t").settings["segment.ms"], pair.copied()) == ("7", "a")


async def test_more_partitions_and_missing_tiered_storage_are_named(pair):
    pair.east.set_settings("t", {"remote.storage.enable": "true"})
    pair.west.create(TopicSpec("east.t", 6))
    causes = [warning.partition(":")[0] for warning in (await pair.mirror("a"))["warnings"]]
    assert causes == ["PartitionCountDiffers", "TieredSource"]


@pytest.mark.parametrize("denied", ["secret", "east.secret"])
async def test_a_missing_right_costs_only_that_topic(pair, denied):
    pair.east.create(TopicSpec("secret", 2))
    cluster = pair.east if denied == "secret" else pair.west
    cluster.denied_topics.add(denied)
    await pair.mirror("a", pattern="*")
    assert (await pair.verdict("secret"), pair.copied()) == (("stopped", "KafkaAccess"), "a")
    cluster.denied_topics.clear()
    assert await pair.verdict("secret") == ("up", "")
    assert len(pair.row("secret")["partitions"]) == 2


@pytest.mark.parametrize("later", ["", "b"])
@pytest.mark.parametrize("is_aborted", [False, True])
async def test_committed_records_of_another_producer_are_named(pair, is_aborted, later):
    await pair.mirror("a")
    pair.west.append(*COPY, NewRecord(None, b"stands for our commit marker"), is_aborted=True)
    pair.west.append(*COPY, NewRecord(b"k", b"foreign"), is_aborted=is_aborted)
    pair.write(later)
    assert (await pair.settled())["reason"].partition(":")[0] == (
        "" if is_aborted else "ForeignRecords"
    )


@pytest.mark.long
@pytest.mark.parametrize(("outage_s", "warning"), [(30, ""), (200, "DeletesMayBeMissing")])
@pytest.mark.parametrize("outage", ["pause", "restart"])
async def test_an_outage_longer_than_tombstones_last_is_named(pair, outage, outage_s, warning):
    pair.east.set_settings("t", COMPACT | {"delete.retention.ms": "120000"})
    await pair.mirror("a")
    await pause_s(130)  # being idle is not being behind
    await (pair.mirror("", paused=True) if outage == "pause" else pair.stop(pair.target))
    pair.east.append(*SOURCE, NewRecord(b"k", None), is_aborted=True)  # a gap, as cleaning leaves
    await pause_s(outage_s)
    if outage == "restart":
        pair.start_target()
    assert (await pair.mirror("b"))["reason"].partition(":")[0] == warning
    pair.west.delete("east.t")
    assert (await pair.settled())["warnings"] == []


async def test_a_decision_that_is_read_again_is_not_carried_out_again(pair):
    await pair.mirror("a", resume_at="latest", resumed_ms=5)
    pair.write("b c")
    pair.east.truncate(*SOURCE, 2)
    await pair.mirror("")
    assert (await pair.mirror("", resume_at="latest", resumed_ms=5))["state"] == "stopped"


async def test_a_paused_rule_creates_no_topic(pair):
    assert (await pair.mirror("a", paused=True))["state"] == "paused"
    assert "east.t" not in pair.west.topics()


@pytest.mark.long
async def test_requests_to_kafka_do_not_grow_with_the_number_of_topics(pair, monkeypatch):
    calls = []

    def counted(method):
        return lambda *arguments: calls.append(method.__name__) or method(*arguments)

    for name in (
        "inspect_topics",
        "create_each",
        "partition_offsets",
        "check_positions",
        "start_offsets",
        "end_offsets",
        "tail",
    ):
        monkeypatch.setattr(MemoryLog, name, counted(getattr(MemoryLog, name)))
    for number in range(300):
        pair.east.create(TopicSpec(f"t{number}", 1))
    await pair.mirror("a", pattern="t*")
    assert [row["state"] for row in pair.target.to_json()] == ["up"] * 301
    assert len(calls) < 150


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_position_that_kafka_rolled_back_repeats_nothing_in_silence(pair, restarts):
    await pair.mirror("a")
    _, end = pair.west.offsets("dwcp.mirror")[0]
    await pair.mirror("b c")
    pair.west.cut_end("dwcp.mirror", 0, end)
    if restarts:
        await pair.stop(pair.target)
        pair.start_target()
        assert (await pair.verdict(), pair.copied()) == (("stopped", "UnknownPosition"), "a b c")
    else:
        pair.target.hold(pair.target.slots)  # a new writer reads the positions again
        pair.write("d")
        assert await pair.verdict() == ("stopped", "UnknownPosition")
        await pair.resume("next")
        assert pair.copied() == "a b c d"


@pytest.mark.parametrize("settings", [{}, COMPACT])
async def test_an_existing_target_waits_until_every_partition_says_that_it_is_empty(pair, settings):
    pair.east.grow("t", 2)
    pair.west.create(TopicSpec("east.t", 2, 1, settings))
    pair.west.leaderless.add(("east.t", 1))
    row = await pair.mirror("a")
    assert (row["state"], row["cause"], pair.copied()) == ("waiting", "NoLeader", "")
    assert pair.west.describe("east.t").settings == settings
    pair.west.leaderless.clear()
    assert ((await pair.settled())["state"], pair.copied()) == ("up", "a")


@pytest.mark.parametrize(
    ("retention_ms", "age_ms", "warning"),
    [("-1", 10**9, "TargetTrimmed"), ("3600000", 0, "TargetTrimmed"), ("3600000", 10**9, "")],
)
async def test_a_trimmed_target_is_named_while_the_source_has_the_records(
    pair, retention_ms, age_ms, warning
):
    pair.east.set_settings("t", {"retention.ms": retention_ms})
    for _ in range(3):
        pair.east.append(*SOURCE, NewRecord(b"k", b"v", (), wall_ms() - age_ms))
    await pair.mirror("")
    pair.west.truncate(*COPY, 2)
    assert (await pair.settled())["reason"].partition(":")[0] == warning
    await pair.stop(pair.target)
    pair.start_target()
    assert (await pair.settled())["reason"].partition(":")[0] == warning
    pair.east.truncate(*SOURCE, 2)
    assert (await pair.settled())["warnings"] == []


async def test_a_topic_that_kafka_hides_after_its_rights_are_revoked_keeps_its_row(
    pair, monkeypatch
):
    async def visible_topics(_):
        return ["other"]

    await pair.mirror("a", pattern="*")
    pair.east.create(TopicSpec("other", 1))
    pair.east.denied_topics.add("t")
    monkeypatch.setattr(MemoryLog, "list_topics", visible_topics)
    assert await pair.verdict() == ("stopped", "KafkaAccess")
