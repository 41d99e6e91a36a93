"""`dwcp mirror run` between two real clusters, beside real MirrorMaker 2."""

import pytest
from confluent_kafka import Producer

from tests.support.mirror_run import WAIT_S, two_clusters
from tests.support.waiting import wait_until

__all__ = ["two_clusters"]
pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(400)]

MIRRORED = ("orders", "orders-eu", "C_orders", "orders.internal", "pay.in", "payXin")
SKIPPED = ("orders-test1", "B_orders", "C_B_orders", "__orders", "mm2-orders_internal", "pay.in2")


def topics(kafka):
    return {*kafka.admin.list_topics(timeout=60).topics}


def contents(kafka, topic):
    return {partition: [*records.values()] for partition, records in kafka.read(topic).items()}


def test_one_file_gives_the_same_topics_and_records_as_in_mirrormaker(two_clusters):
    a, b = two_clusters.a, two_clusters.b
    producer = Producer(a.config | {"compression.type": "lz4"})
    for name in (*MIRRORED, *SKIPPED):
        a.create(name, 2, {"retention.ms": "-1"})
        for n, value in enumerate([b"text", None, b"", bytes(range(256))] * 5):
            key, headers = b"k%d" % n if n % 3 else None, [("h", b"1"), ("h", None)][: n % 3]
            producer.produce(name, value, key, n % 2, timestamp=1_000 + n, headers=headers)
    assert producer.flush(60) == 0
    path = two_clusters.properties(r"""
        A->B.topics = .*orders.*, \
                      pay.in
        topics.exclude: .*-test\\d+
        replication.policy.separator = _
        emit.heartbeats.enabled = false
        offset-syncs.topic.location = target
    """)
    at_source, at_target = topics(a), topics(b)

    def is_copied():
        return all(contents(b, f"A_{name}") == contents(a, name) for name in MIRRORED)

    def outcome():
        return {
            name: (contents(b, name), b.settings(name)["retention.ms"])
            for name in topics(b) - at_target
            if not name.startswith(("dwcp.", "mm2-", "__", "A_checkpoints"))
        }

    with two_clusters.mirror_maker(path):
        wait_until(is_copied, WAIT_S, "MirrorMaker's copies")
    by_mirrormaker = outcome()
    for name in (*by_mirrormaker, "mm2-offsets.A.internal"):
        b.delete(name)
    wait_until(lambda: not topics(b) & {*by_mirrormaker}, WAIT_S, "an empty target")

    with two_clusters.mirror_run(path) as run:
        run.until(is_copied, "DWCP's copies")
    assert outcome() == by_mirrormaker
    assert topics(a) - at_source <= {"__consumer_offsets"}
    assert run.process.returncode == 0


def test_both_directions_with_a_failover_and_a_failback(two_clusters):
    a, b, dwcp = two_clusters.a, two_clusters.b, two_clusters.dwcp
    for kafka in (a, b):
        kafka.create("events")
    with a.transaction("events", [b"aborted"], commit=False):
        pass
    offsets = a.write("events", [b"a0", b"a1", b"a2"])
    a.commit("billing", "events", offsets[1])
    b.write("events", [b"b0"])
    path = two_clusters.properties("""
        B->A.enabled = true
        topics = .*events
        sync.group.offsets.enabled = true
    """)

    def unread(kafka, topic):
        return [record.value for record in kafka.unread("billing", topic).get(0, {}).values()]

    with two_clusters.mirror_run(path) as run:
        run.until(lambda: a.values("B.events") == [b"b0"], "the copy in A")
        run.until(lambda: unread(b, "A.events") == [b"a1", b"a2"], "the group's offset in B")
        assert dwcp("mirror", "verify", "events", "--from", "A", "--to", "B")["records"] == 3
        assert dwcp("mirror", "failover", "billing", "--to", "B")["exact"]
        b.commit("billing", "A.events", max(b.read("A.events")[0]))
        run.until(lambda: unread(a, "events") == [b"a2"], "the group's offset back in A")
        assert dwcp("mirror", "failback", "billing", "--to", "A")["exact"]
        rows = dwcp("mirror", "status")["topics"]
    assert {row["target"]: row["state"] for row in rows} == {"A.events": "up", "B.events": "up"}


def test_processes_share_the_work_and_survive_a_kill(two_clusters):
    a, b = two_clusters.a, two_clusters.b
    a.create("shared", 4)
    path = two_clusters.properties("""
        topics = shared
        replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
    """)

    def write():
        for partition in range(4):
            a.write("shared", [b"%d" % n for n in range(100)], partition)

    def has_copied(run):
        return any(row["records"] for row in run.get("/status")["copies"])

    with two_clusters.mirror_run(path) as first, two_clusters.mirror_run(path) as second:
        write()
        first.until(lambda: has_copied(first) and has_copied(second), "both to copy")
        write()
        first.process.kill()
        write()
        second.until(lambda: contents(b, "shared") == contents(a, "shared"), "each record once")
