"""`dwcp mirror run` between two real clusters, beside real MirrorMaker 2."""

import itertools
import json
import os
import random
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import psutil
import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import OffsetSpec

from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from dwcp.config.region import parse_config
from dwcp.node.preparation import prepare_topics
from schemas.amendments import SWITCH
from schemas.errors import TopicMismatchError
from schemas.kernels import kernel_name
from schemas.state_records import MARK
from streams.mirror.protocol.mirrormaker_records import read_checkpoint
from streams.topics import TopicSettings, topic_specs
from tests.harness.mirror_run import IDENTITY, MirrorRun, two_clusters
from tests.harness.polling import eventually
from tests.harness.releases import PREVIOUS, cached_release

__all__ = ["two_clusters"]
pytestmark = pytest.mark.timeout(400)

MIRRORED = ("orders", "orders-eu", "C_orders", "orders.internal", "pay.in", "payXin")
SKIPPED = ("orders-test1", "B_orders", "C_B_orders", "__orders", "mm2-orders_internal", "pay.in2")
MIRROR_RUN_TOPICS = {"dwcp.audit", "dwcp.mirror", "dwcp.region", "dwcp.settings"}
OTHER_ROUTES = (
    *("/status", "/ready", "/ready?sources=true", "/links", "/links/shape", "/baselines"),
    *("/config", "/stats", "/overview", "/events", "/audit", "/moves", "/placements"),
    *("/state", "/state/vm", "/entities", "/answers/state/vm", "/watch", "/metrics"),
    *("/deadletters", "/deadletters/0", "/tables", "/tables/left-out?topic=stock", "/failovers"),
    *("/federation", "/federation/metrics", "/federation/sync/vm", "/forecasts"),
    *("/kv/jobs/next", "/kv?prefix=jobs/", "/consensus"),
    *("/logs", "/logs/raft", "/logs/raft/regions"),
)
GONE_SINCE_0_8_0 = r"/overview: merge_rules|dwcp_hde_(level|delta_units|baseline_refreshes)"
NOT_IMPORTED = (
    *("streams.state", "streams.move", "streams.placement"),
    *("streams.links.io", "streams.consensus.agent", "streams.forecast.agent", "transport.session"),
    *("numpy", "river", "networkx", "pysyncobj", "crdts"),
)
NEEDED_OF_THESE = {
    *("streams.links.io", "streams.links.io.queries"),  # the mirror's questions
    "streams.links.io.tunnels",  # part of its membership
    # The type of the answer to `GET /moves`.
    *("streams.move", "streams.move.model", "streams.move.model.phases", "streams.move.status"),
    # The types of the tables' configuration and status.
    *("streams.state", "streams.state.merged", "streams.state.merged.status"),
    *("streams.state.tables", "streams.state.tables.declarations"),
    *("streams.state.tables.overview", "streams.state.tables.status"),
}


@pytest.mark.long("test_mirrormaker_differences.py")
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
        offset-syncs.topic.location = target
        # The other flow may create A's heartbeats after this one has listed A's topics.
        refresh.topics.interval.seconds = 5
    """)
    at_target, heartbeats = b.topics(), ("heartbeats", "A_heartbeats")

    def is_copied():
        has_beats = all(b.values(name) for name in heartbeats)
        return has_beats and all(b.records(f"A_{name}") == a.records(name) for name in MIRRORED)

    def comparable(name):
        records = b.records(name)
        if name in heartbeats:
            shapes = {(record.key, record.value[:2], len(record.value)) for record in records[0]}
            return shapes, len(records), b.settings(name)["cleanup.policy"]
        return records, b.settings(name)["retention.ms"]

    def outcome():
        return {
            name: comparable(name)
            for name in b.topics() - at_target
            if not name.startswith(("dwcp.", "mm2-", "__", "A_checkpoints"))
        }

    with two_clusters.mirror_maker(path):
        eventually(is_copied, "MirrorMaker's copies")
    by_mirrormaker, at_source = outcome(), a.topics()
    for name in (*by_mirrormaker, "mm2-offsets.A.internal"):
        b.delete(name)
    eventually(lambda: not b.topics() & {*by_mirrormaker}, "an empty target")

    with two_clusters.mirror_run(path) as run:
        run.until(is_copied, "DWCP's copies")
    assert outcome() == by_mirrormaker
    assert a.topics() - at_source <= {"__consumer_offsets"}
    assert run.process.returncode == 0


@pytest.mark.long("simulation/test_failback.py")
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
        run.until(lambda: run.get("/mirror/readiness")["verdict"] == "ready", "readiness")
        assert [one["to"] for one in run.get("/mirror/readiness")["directions"]] == ["b", "a"]
        assert dwcp("mirror", "failover", "billing", "--to", "B")["exact"]
        b.commit("billing", "A.events", max(b.read("A.events")[0]))
        run.until(lambda: unread(a, "events") == [b"a2"], "the group's offset back in A")
        assert dwcp("mirror", "failback", "billing", "--to", "A")["exact"]
        rows = dwcp("mirror", "status")["topics"]
        assert run.get("/status")["batch_kernel"] == kernel_name()
        assert set(dwcp("mirror", "status")["batch_kernel"].values()) == {kernel_name()}
    assert {row["target"]: row["state"] for row in rows} == {"A.events": "up", "B.events": "up"}


@pytest.mark.long("simulation/test_group_kinds.py")
def test_a_reader_outside_its_group_holds_up_a_move_and_leaves_no_lag(two_clusters):
    a, b, dwcp = two_clusters.a, two_clusters.b, two_clusters.dwcp
    a.create("clicks")
    with a.transaction("clicks", [b"c0", b"c1"]):
        pass
    a.commit("flink", "clicks", 2)  # waits for the coordinator, which the reader would not
    path = two_clusters.properties("topics = clicks\nsync.group.offsets.enabled = true")
    stop, failover = Event(), ("mirror", "failover", "flink", "--to", "B")

    def keep_committing():
        with a.consumer("flink") as consumer:
            for number in itertools.count():
                position = TopicPartition("clicks", 0, 2, str(number))
                consumer.commit(offsets=[position], asynchronous=False)
                if stop.wait(0.5):
                    return

    def lag():
        (end,) = b.offsets("A.clicks", OffsetSpec.latest())
        return end - b.committed("flink", "A.clicks")[0].offset

    with ThreadPoolExecutor() as pool, two_clusters.mirror_run(path) as run:
        reader = pool.submit(keep_committing)
        try:
            run.until(lambda: b.values("A.clicks") and b.committed("flink", "A.clicks"), "the sync")
            problems = dwcp(*failover, "--dry-run", exit_code=1)["problems"]
        finally:
            stop.set()
        reader.result()
        assert "offsets in a " in problems[0]
        run.until(lambda: lag() == 0, "no lag")
        with b.transaction("A.clicks", [b"aborted"], commit=False):
            pass
        assert dwcp(*failover)["exact"]
        assert lag() == 0


def test_workers_share_the_work_and_survive_a_kill(two_clusters):
    a, b = two_clusters.a, two_clusters.b
    a.create("shared", 4)
    path = two_clusters.properties(f"topics = shared\n{IDENTITY}")

    def write():
        for partition in range(4):
            a.write("shared", [b"%d" % n for n in range(100)], partition)

    def has_copied(worker):
        write()
        return worker.is_ready() and any(row["records"] for row in worker.get("/status")["copies"])

    with two_clusters.mirror_run(path, "--workers=2") as first:
        second = MirrorRun(first.process, first.port + 1, first.log_path)
        first.until(lambda: has_copied(first) and has_copied(second), "both to copy")
        write()
        (pid,) = re.findall(r"worker\.started.* pid=(\d+) worker=0", first.log_path.read_text())
        os.kill(int(pid), signal.SIGKILL)
        write()
        first.until(lambda: b.records("shared") == a.records("shared"), "each record once")
        first.until(lambda: has_copied(first), "the restarted worker to copy")
        first.until(lambda: b.records("shared") == a.records("shared"), "each record once")
        assert two_clusters.dwcp("mirror", "verify", "shared", "--from", "A", "--to", "B")[
            "records"
        ]
        children = psutil.Process(first.process.pid).children(recursive=True)
    assert first.process.returncode == 0
    assert not any(child.is_running() for child in children)


@pytest.mark.skipif(not shutil.which("javac"), reason="needs javac")
@pytest.mark.long("simulation/test_mirrormaker_topics.py")
def test_kafkas_own_client_reads_heartbeats_and_checkpoints(two_clusters):
    a, b, dwcp = two_clusters.a, two_clusters.b, two_clusters.dwcp
    a.create("ledger", 2)
    with a.transaction("ledger", [b"aborted"], commit=False):
        pass
    offsets = a.write("ledger", [b"a0", b"a1", b"a2"])
    a.write("ledger", [b"other"], 1)
    a.commit("audit", "ledger", offsets[1], metadata="m")
    a.commit("audit", "ledger", 1, partition=1)
    path = two_clusters.properties(
        "topics = ledger\nreplication.policy.separator = -\nemit.checkpoints.interval.seconds = 1"
    )
    at_source = a.topics()
    translate = ("mirror", "translate", "ledger", "--from", "A", "--to", "B")

    with two_clusters.mirror_run(path) as run:
        run.until(lambda: b.values("A-ledger", 1) and b.values("A-ledger"), "the copies")
        run.until(lambda: b.values("A-heartbeats") and b.values("heartbeats"), "heartbeats")
        a1 = next(at for at, record in b.read("A-ledger")[0].items() if record.value == b"a1")
        # The first ones may be lower: they are written before the records are mirrored.
        run.until(lambda: checkpoints(b) == {0: a1, 1: 2}, "the exact checkpoints")
        there = dwcp(*translate, f"0:{offsets[1]}", "1:1", "--exact")["partitions"]
        assert [row["translated"] for row in there] == [a1, 1]
        back = dwcp(*translate, f"0:{a1},1:99", "--back", exit_code=1)["partitions"]
        assert [row["translated"] for row in back] == [offsets[1], None]
        assert not b.committed("audit", "A-ledger"), "sync.group.offsets.enabled is off by default"
        assert dwcp("mirror", "failover", "audit", "--to", "B")["exact"]
        assert b.committed("audit", "A-ledger")[0].offset == a1

    lines = two_clusters.remote_cluster_utils("audit", "replication.policy.separator=-")
    assert {line.rstrip("\0") for line in lines} == {  # confluent-kafka commits the terminator
        "upstream [A]",
        "hops 1",
        "checkpoints A-checkpoints-internal",
        f"offset A-ledger-0 {a1} m",
        "offset A-ledger-1 2 ",
        "heartbeat heartbeats A->B",
        "heartbeat A-heartbeats B->A",
    }
    assert a.topics() == at_source


def checkpoints(kafka):
    """Return the newest checkpoint's offset for each partition."""
    records = kafka.read("A-checkpoints-internal").get(0, {}).values()
    return {key.partition: value.downstream for key, value in map(read_checkpoint, records)}


@pytest.mark.long("test_mirror_follows.py and simulation/test_failback.py")
def test_a_promoted_topic_comes_home_without_its_history(two_clusters):
    a, b, dwcp = two_clusters.a, two_clusters.b, two_clusters.dwcp
    a.create("trades", 2)
    with a.transaction("trades", [b"a0", b"a1"]):
        pass
    a.write("trades", [b"other"], 1)
    flow = f"topics = trades\nemit.heartbeats.enabled = false\n{IDENTITY}"
    outward = two_clusters.properties(flow)
    with two_clusters.mirror_run(outward) as run:
        run.until(lambda: b.values("trades") and b.values("trades", 1), "the copy in B")
    stranded = a.write("trades", [b"stranded0", b"stranded1"])

    lost = two_clusters.properties(f"{flow}\nA.bootstrap.servers = 127.0.0.1:{free_port()}")
    with two_clusters.mirror_run(lost):
        promote = ("mirror", "promote", "trades", "--from", "A", "--to", "B")
        assert "does not answer" in dwcp(*promote, "--wait", "0", exit_code=1)["problems"][0]
        assert dwcp(*promote, "--force")["promoted"]
    b.write("trades", [b"b0"])

    homeward = two_clusters.properties(f"{flow}\nA->B.enabled = false\nB->A.enabled = true")
    with two_clusters.mirror_run(homeward) as run:
        run.until(lambda: "UnknownPosition" in str(run.get("/mirror")), "the stop before reverse")
        (left,) = dwcp("mirror", "reverse", "trades", "--from", "B", "--to", "A")["unreplicated"]
        assert (left["from_offset"], left["to_offset"] - 1, left["records"]) == (*stranded, 2)
        b.write("trades", [b"b1"])
        run.until(lambda: b"b1" in a.values("trades"), "the way home")
        assert "UnreplicatedRecords" in str(run.get("/mirror"))
    assert a.values("trades") == [b"a0", b"a1", b"stranded0", b"stranded1", b"b0", b"b1"]
    assert a.values("trades", 1) == b.values("trades", 1) == [b"other"]
    assert b.values("trades") == [b"a0", b"a1", b"b0", b"b1"]


def own_topics(kafka):
    return {name for name in kafka.topics() if name.startswith("dwcp.")}


def forget_state(kafka):
    """Delete the topics that a process of the last release has left."""
    for name in own_topics(kafka) - MIRROR_RUN_TOPICS:
        kafka.delete(name)
    eventually(lambda: own_topics(kafka) <= MIRROR_RUN_TOPICS, "a target without state")


def offered(run):
    """Return the status codes, JSON keys and metrics of the routes outside the mirror."""
    entries = set()
    for path in OTHER_ROUTES:
        status, text = run.ask(path)
        entries.add(f"{path}: {status}")
        if path == "/metrics":
            entries.update(re.findall(r"# TYPE .*", text))
        elif text:
            entries.update(f"{path}: {key}" for key in json.loads(text.splitlines()[0]))
    return entries


def test_it_loads_and_creates_only_what_it_uses_and_leads_the_last_release(two_clusters):
    a, b = two_clusters.a, two_clusters.b
    a.create("lean", 4)
    forget_state(b)
    path, old = two_clusters.properties("topics = lean"), cached_release(PREVIOUS).prefix

    def write_and_wait(run):
        for partition in range(4):
            a.write("lean", [os.urandom(8)], partition)
        run.until(lambda: b.records("A.lean") == a.records("lean"), "each record once")

    def owned(run):
        rows = run.get("/status")["copies"]
        return sum(len(row["partitions"]) for row in rows if row["topic"] == "lean")

    with two_clusters.mirror_run(path, prefix=["env", "PYTHONPROFILEIMPORTTIME=1"]) as new:
        write_and_wait(new)
        answers = offered(new)
        imported = re.findall(r"^import time:.*\| +(\S+)$", new.log_path.read_text(), re.MULTILINE)
        assert "streams.mirror.mirror" in imported
        assert {name for name in imported if name.startswith(NOT_IMPORTED)} <= NEEDED_OF_THESE
        parts = ("readable", "unsearched", "stored_keys", "unsearched_keys")
        assert new.get("/keys/remains?subject=patients/17") == {part: [] for part in parts}
        assert two_clusters.dwcp("deadletter", "list", "--url", new.url)["count"] == 0
        assert two_clusters.dwcp("balance", "--url", new.url) == {"graphs": []}
        assert own_topics(b) == MIRROR_RUN_TOPICS
        modules = new.get("/status")["modules"]
        on = {name for name, module in modules.items() if module["health"] != "off"}
        assert on == {"mirror", "kafka", "memory"}

        # The writes that the last release took at this process create their topics when they come.
        (stored,) = new.post("/state", {"entity": "vm-1", "document": {}})["stored"]
        *marks, change = b.values("dwcp.state", stored["partition"])  # a mark tells Kafka's time
        assert (marks, stored["offset"]) == ([SWITCH, SWITCH, MARK], 3)
        assert b"vm-1" in change
        new.post("/logs/late", {"entries": [{"term": 1, "index": 1, "data": "YQ=="}]})
        assert [entry["data"] for entry in new.get("/logs/late")["entries"]] == ["YQ=="]

        # Kafka keeps the first member as the group's leader.
        with two_clusters.mirror_run(path, prefix=old) as released:
            new.until(lambda: (owned(new), owned(released)) == (2, 2), "equal shares")
            write_and_wait(new)
            gone = offered(released) - answers
            assert {entry for entry in gone if not re.search(GONE_SINCE_0_8_0, entry)} == set()
            new.process.terminate()
            write_and_wait(released)
        assert new.process.wait(60) == 0  # a second SIGTERM would kill it while Python exits


async def test_state_topics_are_created_later_only_if_they_fit(two_clusters):
    b, specs = two_clusters.b, topic_specs(TopicSettings())
    forget_state(b)

    async def prepare(names, partition_count):
        config = parse_config({"region": "b", "state": {"partition_count": partition_count}})
        async with KafkaLog({"bootstrap_servers": b.config["bootstrap.servers"]}) as log:
            await prepare_topics(config, log, names)

    await prepare(MIRROR_RUN_TOPICS, 4)
    with pytest.raises(TopicMismatchError, match=r"dwcp\.mirror"):
        await prepare([spec.name for spec in specs], 8)
    await prepare([spec.name for spec in specs], 4)
    eventually(lambda: own_topics(b) == {spec.name for spec in specs}, "all topics")


@pytest.mark.long("simulation/test_several_files.py")
def test_different_files_share_the_work_beside_the_last_release(two_clusters):
    a, b = two_clusters.a, two_clusters.b
    names = ("kept", "added", "other")
    for name in names:
        a.create(name, 4)
    old = cached_release(PREVIOUS).prefix

    def file(*selected):
        return two_clusters.properties(f"topics = {', '.join(selected)}")

    def write_and_wait(run, *selected):
        producer = Producer(a.config)
        for name, partition in itertools.product(names, range(4)):
            producer.produce(name, os.urandom(8), partition=partition)
        assert producer.flush(60) == 0
        run.until(lambda: all(b.records(f"A.{n}") == a.records(n) for n in selected), selected)

    def owned(run):
        # Earlier tests' commands have left rules, whose topics all processes share.
        rows = [row for row in run.get("/status")["copies"] if row["topic"] in names]
        return {row["topic"]: len(row["partitions"]) for row in rows if row["partitions"]}

    with two_clusters.mirror_run(file("kept"), prefix=old) as first:
        write_and_wait(first, "kept")
        with two_clusters.mirror_run(file("kept", "added")) as second:
            second.until(lambda: owned(second) == {"kept": 2, "added": 4}, "the new one's share")
            write_and_wait(second, "kept", "added")
            assert owned(first) == {"kept": 2}
            first.process.terminate()
            with two_clusters.mirror_run(file("other")) as third:
                write_and_wait(third, *names)
                second.until(lambda: owned(second) == {"kept": 4, "added": 4}, "its whole file")
                assert owned(third) == {"other": 4}


@pytest.mark.long("simulation/test_file_loops.py")
def test_two_aliases_for_one_cluster_make_no_loop(two_clusters):
    b = two_clusters.b
    b.create("round")
    flow = f"A.bootstrap.servers = {b.config['bootstrap.servers']}\ntopics = .*round\n"

    with two_clusters.mirror_run(two_clusters.properties(flow + IDENTITY)) as run:
        run.until(lambda: "source and target are one cluster" in str(run.get("/mirror")), "a stop")
        b.write("round", [b"once"])
    with two_clusters.mirror_run(two_clusters.properties(f"{flow}source.cluster.alias = a")) as run:
        run.until(lambda: run.get("/mirror")["left_out"], "its own mirror topic to be left out")
        run.until(lambda: b.values("a.round"), "the copy")

    assert {n: b.values(n) for n in b.topics() if n.endswith("round")} == {
        "round": [b"once"],
        "a.round": [b"once"],
    }


def test_small_gzip_batches_are_joined_and_fit_a_tight_limit(two_clusters):
    a, b = two_clusters.a, two_clusters.b
    dice = random.Random(1)
    a.create("zipped", 1, {"max.message.bytes": "20000"})
    values = [b"%d,%s" % (n, dice.randbytes(300).hex().encode()) for n in range(3_000)]
    a.write("zipped", values, config={"compression.type": "gzip", "batch.size": 8_000})

    with two_clusters.mirror_run(two_clusters.properties("A->B.topics = zipped")):
        a.until_same("zipped", b, "A.zipped")

    assert b.values("A.zipped") == values
