"""`dwcp mirror doctor` against real MirrorMaker 2, under a login that may only read.

With `-s`, the test of 500 topics prints how long the command took.
"""

import json
import os
import shlex
import subprocess
import sys
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic

from connectors.embedded.jars import ensure_jars
from connectors.embedded.java import find_java
from connectors.embedded.settings import tool_command
from tests.harness.doctor import causes, counts, ends, secured
from tests.harness.kafka_versions import OLD_KAFKA
from tests.harness.mirror_run import WAIT_S, TwoClusters
from tests.harness.other_kafkas import numbered
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running
from tests.soak.mirror_faults.takeover import producing

__all__ = ["secured"]
pytestmark = pytest.mark.timeout(600)

OFFSETS = "mm2-offsets.A.internal"
FLOW = """
sync.group.offsets.enabled = true
sync.group.offsets.interval.seconds = 1
emit.checkpoints.interval.seconds = 1
emit.heartbeats.enabled = false
offset.lag.max = 0
B.offset.flush.interval.ms = 1000
"""


def mirror_maker(clusters, lines):
    return clusters.mirror_maker(clusters.properties(lines), "--clusters", "B")


def move_mirrormaker(kafka, topic, next_offset):
    key = next(r.key for r in kafka.records(OFFSETS)[0] if f'"{topic}"'.encode() in r.key)
    kafka.write(OFFSETS, [(key, json.dumps({"offset": next_offset - 1}).encode())])


def test_a_clean_pair_has_no_finding_and_planted_faults_have_exact_counts(secured):
    a, b, topics = secured.a, secured.b, ("clean", "lossy", "doubled", "aborted")
    lines = f"{FLOW}topics = live, {', '.join(topics)}"
    a.create("live", 4)
    for topic in topics:
        a.create(topic)
        a.write(topic, [*numbered("first", 900), *[b"equal"] * 99, b"last"])
    a.commit("exact", "clean", 1_000)

    with mirror_maker(secured, lines), producing(a, "live", 500):
        eventually(lambda: b.values("A.live") and b.committed("exact", "A.clean"), "MirrorMaker")
        eventually(lambda: b.committed("exact", "A.clean")[0].offset == 1_000, "its translation")
        for _ in range(3):
            assert counts(secured.audit(lines)) == dict.fromkeys((*topics, "live", "exact"), (0, 0))

    move_mirrormaker(b, "lossy", 1_037)
    move_mirrormaker(b, "doubled", 877)
    with a.transaction("aborted", numbered("aborted", 4), commit=False):
        pass
    for topic in topics:
        a.write(topic, [*numbered("second", 499), b"end"])
    with mirror_maker(secured, lines):
        eventually(lambda: all(b"end" in b.values(f"A.{t}") for t in topics), "MirrorMaker")
    a.write("clean", numbered("lag", 50))
    for group, offset in (("ahead", 611), ("behind", 558)):
        a.commit(group, "clean", 600)
        b.commit(group, "A.clean", offset)
    before = secured.state()

    report = secured.audit(lines, exit_code=1)

    assert secured.state() == before
    planted = {"lossy": (37, 0), "doubled": (0, 123), "ahead": (11, 0), "behind": (0, 42)}
    assert counts(report) == dict.fromkeys(("clean", "aborted", "live", "exact"), (0, 0)) | planted
    rows = {row["topic"]: row["partitions"][0] for row in report["topics"]}
    assert (rows["aborted"]["foreign"], rows["clean"]["lag"]) == (4, 50)
    assert [rows[topic]["continues_at"] for topic in topics] == [1_500, 1_500, 1_500, 1_505]
    assert len(causes(report)) == len(report["problems"]) == 5

    with secured.mirror_run(secured.properties(lines)) as run, producing(a, "live", 500):
        run.until(lambda: b.values("A.clean") == a.values("clean"), "the takeover")
        run.until(lambda: {row["state"] for row in run.get("/mirror")["topics"]} == {"up"}, "up")
        acts = secured.dwcp("audit", "list", "--url", run.url)["acts"]
        after = counts(secured.audit(lines, exit_code=1))
    made = [c for act in acts if act["act"] == "mirror change" for c in act["content"]]
    planned = [change for change in report["changes"] if not change["topic"].startswith("dwcp.")]
    assert sorted(str({"cluster": "B", **change}) for change in made) == sorted(map(str, planned))
    assert all(after[topic] == counts(report)[topic] for topic in (*topics, "live"))


def test_old_formats_in_kafka_2_8(secured, tmp_path):
    formats = {"v0": "0.9.0", "v1": "0.10.2", "v2": "2.8"}
    lines = f"{FLOW}topics = v0, v1, v2"
    with running(new_broker(tmp_path / "old", version=OLD_KAFKA)) as old:
        clusters = TwoClusters(tmp_path, old.bootstrap, secured.brokers[1].bootstrap)
        a, b = clusters.a, clusters.b
        for topic, version in formats.items():
            a.create(topic, 1, {"message.format.version": version})
            b.create(f"A.{topic}")  # Kafka 4 refuses that setting
            a.write(topic, numbered("old", 300), config={"compression.type": "gzip"})
        with mirror_maker(clusters, f"{lines}\nsync.topic.configs.enabled = false"):
            eventually(lambda: all(len(b.values(f"A.{t}")) == 300 for t in formats), "MirrorMaker")
        a.commit("old", "v0", 250)
        b.commit("old", "A.v0", 253)
        path = clusters.properties(lines)
        report = clusters.dwcp("mirror", "doctor", path, "--window=100", exit_code=1)

    assert counts(report) == dict.fromkeys(formats, (0, 0)) | {"old": (3, 0)}
    assert causes(report) == {"GroupWouldSkip"}
    assert report["clusters"][1]["kafka_at_least"] == "2.8"


def run_doctor(path, *options):
    command = [sys.executable, "-m", "dwcp", "mirror", "doctor", path, *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_kafkas_own_tool_grants_the_rights_with_the_printed_commands(secured):
    secured.a.create("granted")
    secured.a.commit("-dashed", "granted", 0)
    path = secured.file_of("mirror", "topics = granted\ngroups = -dashed")
    clusters = secured.dwcp("mirror", "doctor", path, exit_code=1)["clusters"]
    brokers = dict(zip("AB", secured.brokers, strict=True))
    as_admin = {row["bootstrap"]: brokers[row["cluster"]].bootstrap for row in clusters}
    tool = tool_command(find_java(), ensure_jars(), "AclCommand")

    for line in run_doctor(path).stdout.splitlines():
        if line.startswith("  kafka-acls.sh"):
            words = [as_admin.get(word, word) for word in shlex.split(line)[1:]]
            subprocess.run([*tool, *words], check=True, stdout=subprocess.DEVNULL)

    assert secured.dwcp("mirror", "doctor", path)["missing_rights"] == []


def test_500_topics(secured):
    a, b, lines = secured.a, secured.b, "topics = wide-.*\nemit.heartbeats.enabled = false"
    lines += "\nB.offset.flush.interval.ms = 3600000"  # the harder case: no offset is stored yet
    names = [f"wide-{number}" for number in range(500)]
    for future in a.admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
        future.result(WAIT_S)
    producer = Producer(a.config | {"enable.idempotence": True, "queue.buffering.max.messages": 0})
    for number in range(2_000):
        for name in names:
            producer.produce(name, b"%0100d" % number, partition=0)
    assert producer.flush(WAIT_S) == 0
    copied = {((f"A.{name}", 0), 2_000) for name in names}
    with mirror_maker(secured, lines):
        eventually(lambda: b.values("A.wide-499") and b.values("A.wide-0"), "the first copies")
        eventually(lambda: copied <= ends(b).items(), "MirrorMaker")
        began_s, used_s = time.monotonic(), os.times().children_user
        done = run_doctor(secured.file_of("reader", lines), "--read-only", "--json")
        took_s, cpu_s = time.monotonic() - began_s, os.times().children_user - used_s
        sys.stdout.write(f"{done.stderr}500 topics: {took_s:.1f} s, {cpu_s:.1f} s of CPU\n")

    report = json.loads(done.stdout)
    assert (report["problems"], counts(report)) == ([], dict.fromkeys(names, (0, 0)))
    assert {row["compared"] for row in report["topics"]} == {1_000}
    assert "A->B: 500 of 500 partitions" in done.stderr
