"""Fixed operator sequences. Each takes a `RegionPair` and a topic name of its own."""

import subprocess
import sys

from tests.harness.faults.broker import FrontedBroker
from tests.harness.faults.kafka_proxy import Action, Api
from tests.harness.mirror_regions import SOURCE, TARGET, RefusedError, until_state, until_status
from tests.harness.oracles.mirror import Oracle, named_cause
from tests.harness.polling import PATIENCE_S, eventually, polls
from tests.harness.waiting import wait_until

DAY_MS = 86_400_000
COMPACT_AT_ONCE = {
    "cleanup.policy": "compact",
    "segment.ms": "100",
    "min.cleanable.dirty.ratio": "0.001",
}
EAGER_CLEANER = {"log.cleaner.backoff.ms": "500", "log.segment.delete.delay.ms": "1000"}
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


def make_broker(region, source_version=None):
    """The target's broker refuses a `min.compaction.lag.ms` of more than a day."""
    if region.name == SOURCE:
        return FrontedBroker(region.folder / "kafka", EAGER_CLEANER, version=source_version)
    limit = {"log.cleaner.max.compaction.lag.ms": str(DAY_MS)}
    return FrontedBroker(region.folder / "kafka", EAGER_CLEANER | limit)


def numbered(stem, count):
    return [f"{stem}{number}".encode() for number in range(count)]


def mirrored(regions, topic, records=(), settings=None, **rule):
    """Create and fill a topic, mirror it, and return its oracle once the copy is equal."""
    regions.source.kafka.create(topic, 1, settings)
    regions.source.kafka.write(topic, records)
    regions.mirror("add", topic, **rule)
    oracle = Oracle(regions.source, regions.target, topic, topic if rule.get("same_name") else "")
    oracle.until_equal()
    return oracle


def pause(regions, topic):
    regions.mirror("pause", topic)
    until_state(regions, topic, "paused")


def until_compacted(kafka, topic, is_done):
    """Keep rolling the active segment, which the cleaner leaves alone."""

    def probe():
        kafka.write(topic, [(b"filler", b"filler")])
        return is_done([*kafka.read(topic)[0].values()])

    eventually(probe, f"compaction of {topic}")


def carry(regions, oracle, offset, metadata=""):
    """Commit for a group named like the topic, and wait until it has an offset in the copy."""
    group = oracle.topic
    regions.source.kafka.commit(group, oracle.topic, offset, metadata=metadata)
    regions.source.ask("/mirror/groups", {"group": group, "home": SOURCE})
    eventually(lambda: regions.target.kafka.committed(group, oracle.copy), "a synced offset")


def fail_over(region, group, wait_s=PATIENCE_S):
    """Do as `dwcp mirror failover`, and return its last report."""
    for _ in polls(wait_s):
        try:
            report = region.ask("/mirror/failover?dry_run=true", {"group": group})
            if not report["problems"]:
                report = region.ask("/mirror/failover", {"group": group})
        except RefusedError as error:  # this node has not heard of the last change yet
            report = {"moved": False, "problems": [str(error)]}
        if report["moved"]:
            break
    return report


def moved(region, group):
    report = fail_over(region, group)
    assert report["moved"], report["problems"]
    return report


def promote(region, topic):
    """Do as `dwcp mirror promote`, which waits for the lag to be 0."""
    for _ in polls():
        if (report := region.mirror("promote", topic))["promoted"]:
            return report
    raise AssertionError(f"not promoted: {report}")


def unread(region, group, topic):
    return [record.value for record in region.kafka.unread(group, topic)[0].values()]


@case
def failover_after_the_copy_was_begun_anew(regions, topic):
    oracle = mirrored(regions, topic, numbered("old", 100))
    carry(regions, oracle, 100)
    regions.source.kafka.trim(topic, 90)
    pause(regions, topic)
    regions.target.kafka.delete(oracle.copy)
    regions.target.kafka.create(oracle.copy)
    for _ in polls(8):  # time for a stale offset to reach the empty copy
        regions.target.ask(f"/mirror/groups?group={topic}")
    regions.mirror("resume", topic)
    oracle.until_equal()
    report = moved(regions.target, topic)
    regions.source.kafka.write(topic, numbered("new", 100))
    oracle.until_equal()
    read = unread(regions.target, topic, oracle.copy)
    assert read == numbered("new", 100), f"read {len(read)} of 100"
    assert report["exact"], report


@case
def failover_after_some_producers_moved_first(regions, topic):
    oracle = mirrored(regions, topic, numbered("old", 5), same_name=True)
    carry(regions, oracle, 5)
    regions.target.kafka.write(topic, numbered("local", 3))
    regions.source.kafka.write(topic, [b"late"])
    regions.source.kafka.commit(topic, topic, 6)
    report = moved(regions.target, topic)
    read = unread(regions.target, topic, topic)
    assert read == [*numbered("local", 3), b"late"], read
    assert not report["exact"], report
    # An upper bound, which is coarser while the offset map lacks its newest spans.
    assert 1 <= report["may_repeat"] <= len(read), report


@case
def failover_inside_a_compacted_batch(regions, topic):
    kafka = regions.source.kafka
    kafka.create(topic, 1, COMPACT_AT_ONCE)
    kafka.write(topic, [*((key, key) for key in numbered("a", 100)), (b"a1", b"again")])
    until_compacted(kafka, topic, lambda records: records[1].key == b"a2")
    kafka.alter(topic, {"min.compaction.lag.ms": "3600000"})
    regions.mirror("add", topic)
    oracle = Oracle(regions.source, regions.target, topic, is_compacted=True)
    oracle.until_equal()
    carry(regions, oracle, 90)
    moved(regions.target, topic)
    first = unread(regions.target, topic, oracle.copy)[0]
    assert first == b"a90", f"goes on at {first}"


@case
def failover_and_back_with_partitions_on_both_nodes(regions, topic):
    oracle = Oracle(regions.source, regions.target, topic)
    regions.source.kafka.create(topic, 4)
    for partition in range(4):
        with regions.source.kafka.transaction(topic, numbered("a", 5), partition):
            regions.source.kafka.commit(topic, topic, partition + 2, partition)
    regions.mirror("add", topic)
    oracle.until_equal()
    carry(regions, oracle, 2)
    for region, name in ((regions.target, oracle.copy), (regions.source, topic)):
        assert (report := moved(region, topic))["exact"], report
        assert [*map(len, region.kafka.unread(topic, name).values())] == [3, 2, 1, 0]


@case
def commit_metadata_is_carried_there_and_back(regions, topic):
    oracle = mirrored(regions, topic, numbered("a", 5))
    carry(regions, oracle, 3, "checkpoint 7")
    moved(regions.target, topic)
    commit = regions.target.kafka.committed(topic, oracle.copy)[0]
    assert commit.metadata == "checkpoint 7", f"metadata {commit.metadata}"
    regions.target.kafka.commit(topic, oracle.copy, commit.offset + 1, metadata="checkpoint 8")
    assert moved(regions.source, topic)["exact"]
    commit = regions.source.kafka.committed(topic, topic)[0]
    assert (commit.offset, commit.metadata) == (4, "checkpoint 8")


@case
def commands_report_a_copy_that_is_behind(regions, topic):
    def dwcp(*arguments):
        command = [sys.executable, "-m", "dwcp", "mirror", *arguments, topic, "--to", TARGET]
        command += ["--url", regions.target.urls[0]]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return f"{done.stdout}{done.stderr}exit {done.returncode}"

    oracle = mirrored(regions, topic, numbered("a", 5), same_name=True)
    carry(regions, oracle, 2)
    assert (said := dwcp("verify", "--from", SOURCE)).endswith("5 records are the same\nexit 0"), (
        said
    )
    said = dwcp("failover", "--dry-run")
    assert "nothing would be skipped or duplicated" in said, said
    pause(regions, topic)
    regions.source.kafka.write(topic, numbered("b", 3))
    said = dwcp("verify", "--from", SOURCE)
    assert "3 offsets are not copied yet" in said, said
    assert said.endswith("exit 1")
    said = dwcp("verify", "--from", SOURCE, "--source-url", regions.target.urls[0])
    assert f"this node is in {TARGET}" in said, said


@case
def forced_promotion_with_a_transaction_in_flight(regions, topic):
    mirrored(regions, topic, [b"a"], same_name=True)
    kafka = regions.target.kafka
    stall = {"topic": topic, "is_stalled": True, "delay_s": 8}  # within the transaction timeout
    with regions.target.proxy.fault(Api.PRODUCE, Action.DELAY, **stall) as fault:
        regions.source.kafka.write(topic, [b"old"])
        wait_until(lambda: fault.hits, PATIENCE_S, "a Produce in flight")
        assert regions.mirror("promote", topic, force=True)["promoted"]
        kafka.write(topic, [b"new"])
    for _ in polls(4):  # time for the stalled transaction to commit
        assert (values := kafka.values(topic))[-1] != b"old" or b"new" not in values, values
    assert regions.source.mirror("reverse", topic)["reversed"]
    Oracle(regions.target, regions.source, topic, topic, optional={b"old"}).until_equal()
    assert regions.source.kafka.values(topic) == [b"a", b"old", b"new"]


@case
def copy_is_recreated(regions, topic):
    oracle = mirrored(regions, topic, numbered("a", 3))
    regions.target.kafka.delete(oracle.copy)
    regions.target.kafka.create(oracle.copy)
    regions.source.kafka.write(topic, [b"b"])
    oracle.check()


@case
def existing_target_is_compacted(regions, topic):
    oracle = Oracle(regions.source, regions.target, topic)
    regions.target.kafka.create(oracle.copy, 1, COMPACT_AT_ONCE)
    regions.source.kafka.create(topic)
    regions.source.kafka.write(topic, [(b"key", value) for value in numbered("a", 10)])
    regions.mirror("add", topic)
    until_status(regions, topic, lambda row: row["state"] in ("up", "stopped"), "a start")
    for number, _ in enumerate(polls(8)):  # the cleaner needs new segments
        regions.source.kafka.write(topic, [(b"key", b"b%d" % number)])
    oracle.check()


@case
def existing_target_has_more_partitions(regions, topic):
    regions.target.kafka.create(topic, 6)
    regions.source.kafka.create(topic, 2)
    regions.mirror("add", topic, same_name=True)
    until_status(
        regions,
        topic,
        lambda row: "partitions" in row["reason"].replace(topic, ""),
        "a word on the partition counts",
    )


@case
def refused_record_is_skipped_on_request(regions, topic):
    regions.source.kafka.create(topic)
    regions.source.kafka.write(topic, [(b"a", b"before"), b"keyless", (b"b", b"after")])
    regions.source.kafka.alter(topic, {"cleanup.policy": "compact"})
    regions.mirror("add", topic)
    oracle = Oracle(regions.source, regions.target, topic)
    assert "offset 1" in until_state(regions, topic, "stopped")["reason"]
    eventually(lambda: regions.target.kafka.values(oracle.copy) == [b"before"], "the first record")
    regions.mirror("resume", topic, at="next")
    oracle.optional.add(b"keyless")
    oracle.until_equal()


@case
def refused_record_is_copied_once_the_limit_is_raised(regions, topic):
    kafka, oracle = regions.target.kafka, Oracle(regions.source, regions.target, topic)
    kafka.create(oracle.copy, 1, {"max.message.bytes": "1000"})
    mirrored(regions, topic, [b"before"])
    regions.source.kafka.write(topic, [bytes(2_000), b"after"])
    assert "raise max.message.bytes" in until_state(regions, topic, "stopped")["reason"]
    kafka.alter(oracle.copy, {"max.message.bytes": "3000"})
    oracle.until_equal()


@case
def reversed_topic_is_deleted_in_both_regions(regions, topic):
    both, name = (regions.source, regions.target), f"{topic}-1"
    regions.source.kafka.create(name)
    regions.source.kafka.write(name, [b"a"])
    regions.mirror("add", f"{topic}-*", same_name=True)
    Oracle(*both, name, name).until_equal()
    promote(regions.target, name)
    assert regions.source.mirror("reverse", name)["reversed"]
    for region in reversed(both):
        region.kafka.delete(name)

    def is_forgotten(region):
        rows = (*region.ask("/mirror")["topics"], *region.ask("/mirror/rules")["rules"])
        return name not in {*region.kafka.topics(), *(row["topic"] for row in rows)}

    eventually(lambda: all(map(is_forgotten, both)), "no topic, rule or row")


@case
def open_transaction_is_named(regions, topic):
    oracle = mirrored(regions, topic, [b"first"])
    with regions.source.kafka.transaction(topic, [b"open"], commit=False):
        regions.source.kafka.write(topic, numbered("a", 1_000))
        until_status(
            regions,
            topic,
            lambda row: (row["lag_records"] or 0) >= 1_000 and "Transaction" in row["reason"],
            "lag and the open transaction",
        )
    oracle.until_equal()


@case
def tombstone_expires_during_a_pause(regions, topic):
    settings = COMPACT_AT_ONCE | {"delete.retention.ms": "1000", "segment.bytes": str(1 << 20)}
    oracle = mirrored(regions, topic, [(b"user", b"name")], settings)
    oracle.is_compacted = True
    pause(regions, topic)
    regions.source.kafka.write(topic, [(b"user", None)])
    # Before Kafka 3.1, a tombstone expires only if its segment is not merged with the newest.
    regions.source.kafka.write(topic, [(key, bytes(600_000)) for key in numbered("pad", 2)])
    until_compacted(regions.source.kafka, topic, lambda records: records[0].key != b"user")
    regions.mirror("resume", topic)
    until_status(regions, topic, lambda row: row["state"] in ("up", "stopped"), "the resume")
    assert "delete" in oracle.check()[0].lower()


@case
def source_is_recreated_quickly(regions, topic):
    oracle = mirrored(regions, topic, numbered("old", 3))
    oracle.optional.update(numbered("old", 3))
    regions.source.kafka.delete(topic)
    regions.source.kafka.create(topic)
    regions.source.kafka.write(topic, numbered("new", 6))
    assert "TopicRecreated" in named_cause(until_state(regions, topic, "stopped"), 0)
    regions.mirror("resume", topic, at="earliest")
    oracle.until_equal()


@case
def refused_setting_costs_no_other(regions, topic):
    kept = {"delete.retention.ms": str(30 * DAY_MS)}
    oracle = mirrored(regions, topic, [b"a"], kept | {"min.compaction.lag.ms": str(2 * DAY_MS)})
    assert kept.items() <= regions.target.kafka.settings(oracle.copy).items(), "a setting is lost"
    until_status(regions, topic, lambda row: "min.compaction.lag.ms" in str(row), "the setting")


@case
def rules_that_match_nothing_have_rows(regions, topic):
    pattern = f"{topic}-.*"
    regions.mirror("add", pattern)
    regions.source.ask("/mirror/groups", {"group": pattern, "home": SOURCE})
    until_state(regions, pattern, "waiting")
    eventually(
        lambda: any(
            row["group"] == pattern for row in regions.target.ask("/mirror/groups")["unmatched"]
        ),
        "a row for the group rule",
    )


@case
def topic_with_two_underscores_is_mirrored_by_name(regions, topic):
    mirrored(regions, f"__{topic}", [b"a"])


def until_warned(regions, topic, cause):
    until_status(regions, topic, lambda row: row["reason"].startswith(cause), cause)


@case
def target_is_trimmed(regions, topic):
    mirrored(regions, topic, numbered("a", 10))
    regions.target.kafka.trim(f"east.{topic}", 1)
    until_warned(regions, topic, "TargetTrimmed")


@case
def target_gets_a_foreign_record(regions, topic):
    mirrored(regions, topic, numbered("a", 10))
    regions.target.kafka.write(f"east.{topic}", numbered("b", 1))
    until_warned(regions, topic, "ForeignRecords")


@case
def target_begins_to_stamp_its_own_times(regions, topic):
    oracle = mirrored(regions, topic, numbered("a", 10))
    regions.target.kafka.alter(f"east.{topic}", {"message.timestamp.type": "LogAppendTime"})
    until_warned(regions, topic, "SettingCorrected")
    regions.source.kafka.write(topic, numbered("b", 10))
    oracle.until_equal()
