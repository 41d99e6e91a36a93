"""Writers on a broker that completes a transaction without writing all of its markers."""

import asyncio
import contextlib
import json
import subprocess
import sys

import pytest
from confluent_kafka.admin import NewTopic

from connectors.kafka.clients import Producer
from connectors.kafka.consumer.offsets import held_back
from connectors.kafka.log import KafkaLog
from connectors.log import Append, NewRecord, TopicSpec
from schemas.access_errors import KafkaAccessError
from schemas.registry import event_header
from tests.harness.events import event, put
from tests.harness.faults.broker import DamagedKafka, FrontedBroker
from tests.harness.faults.signals import pause, resume
from tests.harness.faust_kafka import Kafka
from tests.harness.faust_workers import http
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import LOSES_MARKERS
from tests.harness.mirror_run import TwoClusters
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running, running_regions
from tests.harness.servers import call
from tests.harness.stock import StockKafka
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import pause_s, until

OFFSETS = "__consumer_offsets"


class Broker(FrontedBroker):
    """Without the proxy: aiokafka would not find one at a new port."""

    async def start(self):
        self.broker = new_broker(
            self.folder, self._settings, port=self._direct_port, version=LOSES_MARKERS
        )
        await self.broker.start()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": "1"}
    with running(Broker(tmp_path_factory.mktemp("kafka"), settings)) as broker:
        yield broker


@pytest.fixture
async def kafka(site, tmp_path, monkeypatch):
    async with contextlib.AsyncExitStack() as stack:
        kafka = Kafka(site.direct_bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        await kafka.log.create_topics([TopicSpec(kafka.source, 1), TopicSpec(kafka.target, 1)])
        monkeypatch.setattr("dwcp.faust.app.STATE_TOPIC", kafka.target)
        yield kafka


async def lose_markers(site, *topics):
    await site.stop()
    for topic in topics:
        site.lose_last_marker(topic)
    await site.start()


@pytest.mark.parametrize("has_takeover", [False, True])
@pytest.mark.parametrize("lost", ["both", "offset", "changes"])
async def test_an_idle_app_restores_its_last_commit(site, kafka, lost, has_takeover):
    await kafka.feed(b"1", b"2")
    app = await kafka.counter()
    await kafka.expect_counted([1, 2])
    await kafka.until_committed()
    if has_takeover:
        await app.stop()

    topics = {"both": [OFFSETS, kafka.target], "offset": [OFFSETS], "changes": [kafka.target]}
    await lose_markers(site, *topics[lost])
    kafka.stock = StockKafka(site.direct_bootstrap)  # the old one waits for its coordinator
    if has_takeover:
        app = await kafka.counter()

    await kafka.expect_counted([1, 2])
    await kafka.until_committed()
    await kafka.feed(b"3")
    await kafka.expect_counted([1, 2, 3])
    assert not app.crashed


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_a_transaction_that_lost_its_abort_markers_stays_aborted(site, kafka, is_forgotten):
    await kafka.feed(b"1")
    killed = await kafka.transaction(f"{kafka.group}:{kafka.source}:0")
    await killed.send_and_wait(kafka.target, b"0")
    if is_forgotten:  # a successor has taken the id
        await (await kafka.log.open_writer(f"{kafka.group}:{kafka.source}:0")).close()
    else:
        await killed.abort_transaction()
    await until_marked(kafka.log, [kafka.target])
    await lose_markers(site, kafka.target)

    await kafka.counter()

    await kafka.expect_counted([1])


@pytest.mark.timeout(600)
async def test_a_worker_without_read_keeps_a_commit_whose_leader_stops(tmp_path, monkeypatch):
    """Another producer's open transaction hides that the marker is missing."""

    def refuse(*_):
        raise KafkaAccessError("READ")

    async def commit_without_leader(producer, commit=Producer.commit_transaction):
        call(cluster.brokers[2].stop())
        await commit(producer)

    monkeypatch.setattr("connectors.kafka.producer.open_transactions.DescribeProducers", refuse)
    async with contextlib.AsyncExitStack() as stack:
        cluster = stack.enter_context(running(ThreeBrokers(tmp_path, version=LOSES_MARKERS)))
        kafka = Kafka(cluster.bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        for name, broker_id in ((kafka.source, 1), (kafka.target, 3)):
            config = {"min.insync.replicas": "1"}
            topic = NewTopic(name, 1, replica_assignment=[[broker_id]], config=config)
            kafka.stock.admin.create_topics([topic])[name].result(30)
        other = await kafka.transaction("other")
        await other.send_and_wait(kafka.target, b"-1")
        await kafka.feed(b"", b"")
        writer = kafka.writer()
        await writer.write(kafka.derived(0))
        with monkeypatch.context() as stopping:
            stopping.setattr(Producer, "commit_transaction", commit_without_leader)
            await writer.write(kafka.derived(1))
        call(cluster.brokers[2].start())
        call(cluster.settle())

        await writer.write([])
        await other.commit_transaction()

        await kafka.expect([-1, 0, 1])


async def until_marked(log, topics):
    async def has_markers():
        return all([(await log.end_offsets(topic))[0] for topic in topics])

    await until(has_markers, 30, "the markers")


async def test_both_parts_of_a_fenced_writer_s_transaction_become_readable(site, kafka):
    """An idle writer; one that goes on in one partition and is then replaced; one that is gone."""
    names = _, busy, gone = [unique_topic(name) for name in ("idle", "busy", "gone")]
    places = {name: [(f"{name}-{part}", 0) for part in ("notes", "changes")] for name in names}
    topics = [topic for name in names for topic, _ in places[name]]
    await kafka.log.create_topics([TopicSpec(topic, 1) for topic in topics])
    writers = {name: await kafka.log.open_writer_of(name, places[name]) for name in names}
    for name, writer in writers.items():
        await writer.append_all([Append(*tp, [NewRecord(None, b"1")]) for tp in places[name]])
    await until_marked(kafka.log, topics)
    await writers[gone].close()
    writers[busy]._watching.cancel()

    await lose_markers(site, *topics[:-2], topics[-1])
    await writers[busy].append(*places[busy][0], [NewRecord(None, b"2")])
    await writers[busy].close()
    writers[busy] = await kafka.log.open_writer(busy)
    async with KafkaLog({"bootstrap_servers": site.direct_bootstrap}) as other_process:
        writers[gone] = await other_process.open_writer_of(gone, places[gone])

    await until_marked(kafka.log, topics)
    values = [await asyncio.to_thread(kafka.stock.values, topic) for topic in topics]
    assert values == [[b"1"], [b"1"], [b"1", b"2"], [b"1"], [b"1"], [b"1"]]
    for writer in writers.values():
        await writer.close()


@pytest.mark.parametrize("has_takeover", [False, True])
def test_a_state_partition_goes_on_after_its_amendment_lost_its_marker(tmp_path, has_takeover):
    options = {"partition_count": 1, "make_broker": DamagedKafka}
    with running_regions(tmp_path, ("east",), **options) as regions:
        region = regions.regions["east"]

        def write(text):
            StockKafka(region.broker.direct_bootstrap).write("dwcp.state", [text])

        def until_shown(disks):
            def is_shown():
                with contextlib.suppress(OSError):
                    return json.loads(http(f"{region.url}/state/a"))["document"] == {"disks": disks}

            eventually(is_shown, f"the disks {disks}")

        def is_amended():
            values = StockKafka(region.broker.direct_bootstrap).values("dwcp.state")
            return any(value.startswith(event_header("Amendment")) for value in values)

        http(f"{region.url}/state", {"entity": "a", "document": {"disks": [1]}})
        until_shown([1])
        write(b'{"entity": "a", "patch": {"/disks/-": 2}}')
        until_shown([1, 2])
        eventually(is_amended, "the commit")  # readers get an amendment before that
        if has_takeover:
            call(region.stop_node())

        call(region.broker.stop())
        for topic in ("dwcp.state", "dwcp.snapshots"):
            region.broker.lose_last_marker(topic)
        call(region.broker.start())
        if has_takeover:
            call(region.start_nodes())

        write(b'{"entity": "a", "patch": {"/disks/-": 3}}')
        until_shown([1, 2, 3])
        write(b'{"entity": "a", "patch": {"/disks/-": 4}}')  # a stopping partition may apply one
        until_shown([1, 2, 3, 4])


@pytest.mark.parametrize("outcome", ["abort", "commit"])
def test_an_undecided_partition_stops_until_its_records_are_saved(tmp_path, outcome):
    options = {"partition_count": 1, "make_broker": DamagedKafka}
    with running_regions(tmp_path, ("east",), **options) as regions:
        region = regions.regions["east"]
        bootstrap = region.broker.direct_bootstrap

        async def write_and_forget():
            async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
                change = NewRecord(b"a", event(put("a", '{"n": 1}', origin_region="east")))
                for records in ([change], [], []):
                    writer = await log.open_writer("dwcp-east-0")
                    await writer.append("dwcp.state", 0, records)
                    await writer.close()

        def dwcp(*words):
            command = [sys.executable, "-m", "dwcp", *words, "--bootstrap", bootstrap, "--json"]
            return json.loads(subprocess.check_output(command, cwd=tmp_path))

        def is_shown():
            with contextlib.suppress(OSError):
                return json.loads(http(f"{region.url}/state/a"))["document"] == {"n": 1}

        call(region.stop_node())
        call(write_and_forget())
        call(lose_markers(region.broker, "dwcp.state"))
        call(region.start_nodes())
        advice = "topics accept --transactional-id dwcp-east-0"
        eventually(lambda: advice in http(f"{region.url}/status").decode(), "the advice")
        assert not is_shown()

        report = dwcp(*advice.split(), *["--commit"] * (outcome == "commit"))

        assert json.loads((tmp_path / report["file"]).read_text())["key"] == "a"
        if outcome == "abort":
            dwcp("deadletter", "replay", "--reason", "UndecidedTransaction")
        eventually(is_shown, "the change")


@pytest.mark.timeout(1_800)
def test_mirror_run_copies_each_record_once_through_long_outages(tmp_path):
    """Each kill strikes an open transaction, which the starting broker aborts."""
    source, target = new_broker(tmp_path / "a"), Broker(tmp_path / "b")
    expected = {number: [] for number in range(3)}
    copies = [("A.orders", number) for number in expected]

    async def is_frozen_in_transaction(log, pid):
        pause(pid)
        await pause_s(0.3)  # for a commit that is under way
        if not (is_open := await held_back(log._cluster, copies)):
            resume(pid)
        return is_open

    async def kill_in_transaction(pid):
        async with (
            KafkaLog({"bootstrap_servers": source.bootstrap}) as a,
            KafkaLog({"bootstrap_servers": target.direct_bootstrap}) as b,
        ):
            while not (
                await held_back(b._cluster, copies) and await is_frozen_in_transaction(b, pid)
            ):
                for number, values in expected.items():
                    values.append(b"%d" % len(values))
                    await a.append("orders", number, [NewRecord(None, values[-1])])
            target.broker.kill()
        await target.broker.wait_died()
        resume(pid)
        await pause_s(22)
        await target.broker.start()

    def is_copied():
        copied = StockKafka(target.direct_bootstrap).read("A.orders")
        return {n: [r.value for r in records.values()] for n, records in copied.items()} == expected

    with running(source, target):
        clusters = TwoClusters(tmp_path, source.bootstrap, target.direct_bootstrap)
        clusters.a.create("orders", 3)
        with clusters.mirror_run(clusters.properties("A->B.topics = orders")) as run:
            run.until(lambda: "A.orders" in clusters.b.admin.list_topics().topics, "the copy")
            for _ in range(8):
                call(kill_in_transaction(run.process.pid))
                run.until(is_copied, "each record once")
