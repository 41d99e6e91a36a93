"""`dwcp mirror run` with Kafka 2.8 under ZooKeeper, and with the request versions of services."""

import struct

import pytest

from connectors.embedded.settings import DATA_NAME
from tests.harness.faults.api_versions import KAFKA_2_3, changed
from tests.harness.other_kafkas import WITHOUT_TRANSACTIONS, migrate, numbered, site, status_of
from tests.harness.polling import eventually

__all__ = ["site"]
pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.long("kafka/test_request_versions.py and simulation/test_without_topic_ids.py"),
]

CODECS = ("none", "gzip", "snappy", "lz4")
FORMATS = {0: "0.9.0", 1: "0.10.2", 2: "0.11.0"}  # a magic byte's `message.format.version`


def stored_formats(broker, topic):
    """Return the magic byte of each entry in a partition's log, and whether it is compressed."""
    (segment,) = (broker.data_dir / DATA_NAME / f"{topic}-0").glob("*.log")
    log, at, formats = segment.read_bytes(), 0, set()
    while at < len(log):
        _, size, _, magic = struct.unpack_from(">qiib", log, at)
        formats.add((magic, bool(log[at + (22 if magic == 2 else 17)] & 7)))
        at += 12 + size
    return formats


def consume(kafka, group, topic, count):
    """Read as a member of the group, commit, and leave."""
    values = []

    def has_enough():
        for message in consumer.consume(count - len(values), 1):
            assert not message.error(), message.error()
            values.append(message.value())
        return len(values) == count

    with kafka.consumer(group, {"enable.partition.eof": False}) as consumer:
        consumer.subscribe([topic])
        eventually(has_enough, f"{count} records of {topic}")
        consumer.commit(asynchronous=False)
    return values


def test_a_migration_from_zookeeper_with_old_formats_aborted_records_and_a_group(site):
    a, b, dwcp = site.a, site.b, site.dwcp
    a.create("legacy")

    def write_in_format(magic):
        a.alter("legacy", {"message.format.version": FORMATS[magic]})

        def has_changed():
            a.write("legacy", [b"probe"])
            return (magic, False) in stored_formats(site.old, "legacy")

        eventually(has_changed, f"format v{magic}")
        for codec in CODECS:
            records = [(key, key * 50) for key in numbered(f"v{magic}-{codec}-", 5)]
            a.write("legacy", [*records, (b"gone", None), b""], config={"compression.type": codec})

    def write_transactions(stem):
        for commit in (False, True, False):
            with a.transaction("payments", numbered(f"{stem}-{commit}-", 3), commit=commit):
                pass

    def is_copied():
        # Format v0 has no timestamps. librdkafka reads 0 there, and Kafka writes -1 for none.
        legacy = [old._replace(timestamp=old.timestamp or -1) for old in a.records("legacy")[0]]
        return b.records("A.legacy") == {0: legacy} and b.records("A.payments") == a.records(
            "payments"
        )

    write_in_format(0)
    write_in_format(1)
    a.create("payments")
    write_transactions("early")
    values = a.values("legacy")
    inside_a_wrapper = values.index(b"v1-gzip-2" * 50)
    assert consume(a, "billing", "legacy", inside_a_wrapper) == values[:inside_a_wrapper]
    assert consume(a, "billing", "payments", 2) == numbered("early-True-", 2)
    path = site.flow("A", "B", "legacy, payments")

    with site.mirror_run(path) as run:
        run.until(is_copied, "the copies")
        assert "v0 or v1 (in legacy)" in run.get("/mirror")["kafka_limits"]["a"][0]
        run.process.kill()
    write_in_format(2)
    write_transactions("late")
    assert stored_formats(site.old, "legacy") == {(m, c) for m in FORMATS for c in (False, True)}

    with site.mirror_run(path) as run:
        run.until(is_copied, "each record once, after a restart")
        for topic in ("legacy", "payments"):
            report = dwcp("mirror", "verify", topic, "--from", "A", "--to", "B")
            assert report["records"] == len(a.values(topic))
            assert status_of(run, topic)["state"] == "up"
        run.until(lambda: b.committed("billing", "A.payments"), "the group's offsets in B")
        assert dwcp("mirror", "failover", "billing", "--to", "B")["exact"]
    unread = a.values("legacy")[inside_a_wrapper:]
    assert consume(b, "billing", "A.legacy", len(unread)) == unread
    assert consume(b, "billing", "A.payments", 4) == [b"early-True-2", *numbered("late-True-", 3)]


def test_a_recreated_topic_without_an_id_is_stopped(site):
    b, c = site.b, site.c
    # The old topics have 5 records; the new ones fewer, as many, or more.
    counts, moments = (2, 5, 9), ("running", "stopped")
    for topic in (topics := [f"{moment}-{count}" for moment in moments for count in counts]):
        c.create(topic)
        c.write(topic, numbered("old", 5))
    path = site.flow("C", "B", ", ".join(topics))

    def recreate(moment):
        for count in counts:
            c.delete(topic := f"{moment}-{count}")
            c.create(topic)
            c.write(topic, numbered("new", count))

    def until_stopped(run, moment):
        for topic in (f"{moment}-{count}" for count in counts):
            run.until(lambda topic=topic: status_of(run, topic)["state"] == "stopped", topic)
            assert status_of(run, topic)["cause"] in ("TopicRecreated", "LogTruncated")
            assert b.values(f"C.{topic}") == numbered("old", 5)

    with site.mirror_run(path) as run:
        run.until(lambda: all(len(b.values(f"C.{topic}")) == 5 for topic in topics), "the copies")
        recreate("running")
        until_stopped(run, "running")
        # One that has grown past the position between two fetches would go unnoticed.
        (limit,) = site.dwcp("mirror", "status")["kafka_limits"]["c"]
        assert "its topics have no ids" in limit
    recreate("stopped")
    with site.mirror_run(path) as run:
        until_stopped(run, "stopped")
        until_stopped(run, "running")


@pytest.mark.parametrize(
    ("profile", "warnings"),
    [
        ("REDPANDA_24_3", ["b: its topics have no ids"]),
        ("EVENT_HUBS", ["has no DescribeAcls request", "b: it has no leader epochs"]),
    ],
)
def test_a_service_is_mirrored_to_kafka_2_8(site, profile, warnings):
    with site.b_as(profile):
        said = migrate(site, "B", "A")
    assert [warning for warning in warnings if warning in said] == warnings


@pytest.mark.parametrize(
    ("profile", "lines"), [("REDPANDA_24_3", ""), ("EVENT_HUBS", WITHOUT_TRANSACTIONS)]
)
def test_a_service_is_a_target(site, profile, lines):
    with site.b_as(profile):
        assert "b: its topics have no ids" in migrate(site, "A", "B", lines)


def test_a_target_without_transactions_is_refused_with_the_remedy(site):
    site.a.create("refused")
    site.a.write("refused", [b"a"])
    with site.b_as("NO_TRANSACTIONS"), site.mirror_run(site.flow("A", "B", "refused")) as run:
        run.until(lambda: status_of(run, "refused")["cause"] == "NoTransactions", "the refusal")
        reason = status_of(run, "refused")["reason"]
    assert "EndTxn" in reason
    assert WITHOUT_TRANSACTIONS in reason
    assert site.b.values("A.refused") == []


def test_a_target_without_a_required_version_is_refused_at_the_start(site):
    with site.b_as("MSK_SERVERLESS"):
        error = site.dwcp("mirror", "run", site.flow("A", "B", "any"), exit_code=3)
    assert "the broker has Metadata v7 to v11" in str(error)


def test_a_source_without_a_required_version_is_named_in_status(site):
    path = site.flow("B", "A", "unreadable")
    with site.b_as(changed(KAFKA_2_3, METADATA=3)), site.mirror_run(path) as run:
        run.until(
            lambda: "Metadata v0 to v3" in status_of(run, "unreadable")["reason"], "the refusal"
        )
