"""Users' Faust apps on real Kafka. examples/test_faust_shop.py kills a whole worker."""

import asyncio
import contextlib
import random

import pytest
from aiokafka import TopicPartition
from aiokafka.admin import AIOKafkaAdminClient

from connectors.kafka import offset_writer
from connectors.kafka.offset_writer import RecordMissedError
from connectors.log import NewRecord, TopicSpec
from connectors.regions import visible_partition_count
from dwcp.faust import Change
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, LogUnavailableError, NoLeaderError
from tests.harness.faust_kafka import Kafka
from tests.harness.log_vectors import batch
from tests.harness.waiting import pause_s, until


@pytest.fixture
async def kafka(kafka_broker, tmp_path, monkeypatch):
    async with contextlib.AsyncExitStack() as stack:
        kafka = Kafka(kafka_broker.bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        small = {"max.message.bytes": "2000"}
        specs = [TopicSpec(kafka.source, 1), TopicSpec(kafka.target, 1, 1, small)]
        await kafka.log.create_topics(specs)
        monkeypatch.setattr("dwcp.faust.app.STATE_TOPIC", kafka.target)
        yield kafka


async def until_monitored(app, topic, *, committed, end):
    def shown():
        monitor, tp = app.monitor, (topic, 0)
        return monitor.tp_committed_offsets.get(tp), monitor.tp_end_offsets.get(tp)

    await until(lambda: shown() == (committed, end), 20, "the monitor's offsets")


async def test_writers_that_take_turns_write_for_each_record_once(kafka, monkeypatch):
    monkeypatch.setattr(offset_writer, "RETRY_S", 0.1)
    await kafka.feed(*[b""] * 10)
    paused, successor = kafka.writer(), kafka.writer()

    await paused.write(kafka.derived(0, 1))
    await successor.write(kafka.derived(0, 1, 2))
    await paused.write(kafka.derived(2, 3))
    await successor.write(kafka.derived(3, 4, 3, 4, 5))
    await paused.write(kafka.derived(6, 7))
    await successor.write(kafka.derived(8))

    await kafka.expect([*range(9)])


async def test_a_writer_without_read_goes_on_behind_anothers_transaction(kafka, monkeypatch):
    def refuse(*_):
        raise KafkaAccessError("READ")

    monkeypatch.setattr("connectors.kafka.producer.open_transactions.DescribeProducers", refuse)
    other = await kafka.transaction(kafka.target)
    await other.send_and_wait(kafka.target, b"-1")
    await kafka.feed(*[b""] * 3)
    writer, producers = kafka.writer(), set()

    for offset in range(3):
        await writer.write(kafka.derived(offset))
        producers.add(writer._producer)
    await other.commit_transaction()

    assert len(producers) == 1
    await kafka.expect([-1, 0, 1, 2])


async def test_what_a_killed_writer_had_not_committed_is_written_again(kafka):
    killed = await kafka.transaction(f"{kafka.group}:{kafka.source}:0")
    await killed.send_and_wait(kafka.target, b"0")
    await killed.send_offsets_to_transaction({TopicPartition(kafka.source, 0): 1}, kafka.group)

    await kafka.writer().write(kafka.derived(0, 1))

    await kafka.expect([0, 1])


async def test_the_offset_passes_a_marker_but_no_record_that_was_left_out(kafka):
    source = await kafka.transaction(kafka.group)
    await source.send_and_wait(kafka.source, b"0")
    await source.abort_transaction()

    async def has_marker():
        return await kafka.log.end_offsets(kafka.source) == {0: 2}

    await until(has_marker, 60, "the marker")
    await kafka.feed(b"2", b"3", b"4")
    writer = kafka.writer()
    await writer.write(kafka.derived(0, 2))

    with pytest.raises(RecordMissedError, match="offset 3"):
        await writer.write(kafka.derived(4))

    await kafka.expect([0, 2])


async def test_a_refused_record_commits_nothing(kafka, monkeypatch):
    await kafka.feed(b"0", b"1", b"2")
    writer = kafka.writer()
    await writer.write(kafka.derived(0))
    with monkeypatch.context() as patch:
        patch.setattr(offset_writer, "ATTEMPTS_MAX", 1)
        with pytest.raises(LogError):
            await writer.write(kafka.derived(1, padding=random.Random(1).randbytes(5_000)))

    await writer.write(kafka.derived(1, 2))

    await kafka.expect([0, 1, 2])


async def test_a_bad_event_ends_the_worker_after_those_before_it(kafka):
    await kafka.feed(b"1", b"2", b"no JSON", b"4")
    app = kafka.app()

    @app.exactly_once(app.topic(kafka.source))
    async def count(amount):
        return [Change("a", add={"/n": amount})]

    await app.start()
    await until(lambda: app.crashed, 60, "the end")

    assert "offset 2" in app.crash_reason.exceptions[0].__notes__[0]
    await kafka.expect_counted([1, 2])
    await kafka.until_committed([2])


async def test_a_first_event_waits_for_the_state_topic_s_leader(kafka, monkeypatch):
    outage = [NoLeaderError("it has no leader"), LogUnavailableError("no broker answers")]

    async def count_after_outage(log, topic):
        if outage:
            raise outage.pop()
        return await visible_partition_count(log, topic)

    monkeypatch.setattr("dwcp.faust.app.visible_partition_count", count_after_outage)
    await kafka.feed(b"1")
    app = await kafka.counter()
    await until(lambda: app.crashed or not outage, 60, "the end of the outage")

    assert not app.crashed
    await kafka.expect_counted([1])


async def test_a_missing_state_topic_ends_the_worker(kafka, monkeypatch):
    monkeypatch.setattr("dwcp.faust.app.STATE_TOPIC", "missing")
    await kafka.feed(b"1")
    app = await kafka.counter()
    await until(lambda: app.crashed, 60, "the end")

    assert "missing" in str(app.crash_reason.exceptions[0])


async def test_exactly_once_refuses_a_topic_whose_offsets_faust_commits(kafka):
    await kafka.feed(b"1")
    app = kafka.app()
    app.exactly_once(app.topic(kafka.source))(lambda _: [Change("a", delete=True)])

    @app.agent(app.topic(kafka.source))
    async def other(stream):
        async for _ in stream:
            pass

    await app.start()
    await until(lambda: app.crashed, 60, "the end")

    assert "another agent" in str(app.crash_reason.exceptions[0])


async def test_a_log_is_judged_from_its_start_and_without_aborted_records(kafka):
    await kafka.feed(batch(1, "133"), batch(4, "2"))
    aborted = await kafka.transaction(kafka.group)
    await aborted.send_and_wait(kafka.source, batch(1, "9"))
    await aborted.abort_transaction()
    await kafka.feed(batch(2, "4"))
    async with kafka.log.consumer_groups() as groups:
        await groups.commit(kafka.group, {(kafka.source, 0): 1})
    app, seen = kafka.app(), []

    @app.agent(app.topic(kafka.source, value_serializer="raw"))
    async def follow(stream):
        async for accepted in app.accepted(stream):
            seen.append(accepted)  # noqa: PERF401 - the stream never ends

    await app.start()
    await until(lambda: bool(seen), 60, "an entry")

    assert seen == [([(4, 2, b"")], range(2, 4))]


async def test_commits_pass_markers_and_aborted_records(kafka):
    app = await kafka.reader(values := [])
    await kafka.feed_transactions(range(20))
    await kafka.until_committed([40])
    await app.stop()

    await kafka.feed(b"20")
    await kafka.reader(later_values := [])
    await kafka.until_committed()

    assert (values, later_values) == ([*range(0, 20, 2)], [20])


async def test_a_compacted_topic_is_committed_to_its_end(kafka):
    eager = {"segment.ms": "50", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
    kafka.stock.alter(kafka.source, eager | {"cleanup.policy": "compact"})
    await kafka.log.append(kafka.source, 0, [NewRecord(b"kept", b"100")])
    await kafka.feed_transactions(range(4), b"key")

    async def is_compacted():
        await kafka.log.append(kafka.source, 0, [NewRecord(b"key", b"200")])
        await pause_s(0.2)
        return b"2" not in kafka.stock.values(kafka.source)

    await until(is_compacted, 60, "compaction")
    await kafka.reader(values := [])
    await kafka.until_committed()

    assert set(values) == {100, 200}


async def test_no_commit_passes_an_event_in_progress(kafka):
    await kafka.feed_transactions(range(8))
    app, may_finish, finished = kafka.app(), asyncio.Event(), []

    @app.agent(app.topic(kafka.source), concurrency=2)
    async def work(stream):
        async for value in stream:
            if value == 2:
                await may_finish.wait()
            finished.append(value)

    await app.start()
    try:
        await until(lambda: finished == [0, 4, 6], 60, "the other events")
        await kafka.until_committed([4])
        await until_monitored(app, kafka.source, committed=4, end=16)
        await kafka.feed_transactions([9])  # which gives the consumer no record
        await until_monitored(app, kafka.source, committed=4, end=18)
    finally:
        may_finish.set()
    await kafka.until_committed([18])


async def test_exactly_once_leaves_no_lag_after_markers_and_aborted_records(kafka):
    await kafka.feed_transactions([1])
    app = await kafka.counter()
    await kafka.until_committed([2])

    await kafka.feed_transactions(range(2, 6))

    await kafka.until_committed([10])
    await kafka.expect_counted([2, 4])
    await until_monitored(app, kafka.source, committed=10, end=10)
    assert app.monitor.messages_received_by_topic == {kafka.source: 2}
    assert app.monitor.messages_active == 0


async def test_a_writer_starts_again_in_a_recreated_topic(kafka):
    await kafka.feed(b"0", b"1")
    writer = kafka.writer()
    await writer.write(kafka.derived(0, 1))

    kafka.recreate(range(3))
    await writer.write(kafka.derived(0, 1, 2))

    await kafka.expect([0, 1, 0, 1, 2])


async def test_a_writer_names_an_offset_beyond_the_end(kafka, monkeypatch):
    monkeypatch.setattr(offset_writer, "ATTEMPTS_MAX", 1)
    await kafka.feed(b"0")
    kafka.stock.commit(kafka.group, kafka.source, 5)

    with pytest.raises(LogError, match="committed 5: reset the group's offset"):
        await kafka.writer().write(kafka.derived(0))


async def last_commit(kafka):
    """confluent-kafka sometimes returns stray bytes after a commit's metadata."""
    admin = AIOKafkaAdminClient(bootstrap_servers=kafka.stock.config["bootstrap.servers"])
    await admin.start()
    try:
        return (await admin.list_consumer_group_offsets(kafka.group))[kafka.source, 0]
    finally:
        await admin.close()


@pytest.mark.parametrize("is_once", [False, True], ids=["plain", "exactly_once"])
async def test_a_recreated_topic_is_read_from_its_start(kafka, is_once):
    values = []

    async def start():
        return await kafka.counter() if is_once else await kafka.reader(values)

    kafka.stock.grow(kafka.source, 3)  # its successors have one partition
    await kafka.feed(b"0", b"1")
    app = await start()
    await kafka.until_committed()
    for numbers in (range(2, 7), range(7, 14), range(14, 16)):  # longer, longer, shorter
        kafka.recreate(numbers)
        await kafka.until_committed()
    kafka.stock.delete(kafka.source)
    await until(lambda: not app.consumer.assignment(), 60, "the revocation")
    kafka.stock.create(kafka.source)
    kafka.stock.write(kafka.source, [b"16"])
    await kafka.until_committed()
    assert not app.crashed
    await app.stop()

    late = await last_commit(kafka)
    kafka.recreate(range(17, 20))
    kafka.stock.commit(kafka.group, kafka.source, late.offset, metadata=late.metadata)
    await start()
    await kafka.until_committed()

    await kafka.expect_counted(range(20) if is_once else [])
    assert is_once or values == [*range(20)]


async def test_an_agent_that_raises_does_not_stall_the_commits(kafka):
    await kafka.feed(*(b"%d" % number for number in range(6)))
    app, values = kafka.app(), []

    @app.agent(app.topic(kafka.source))
    async def fragile(stream):
        async for value in stream:
            assert value != 2
            values.append(value)

    await app.start()
    await kafka.until_committed()

    assert values == [0, 1, 3, 4, 5]


async def test_a_refused_changelog_record_ends_the_worker_without_a_commit(kafka):
    await kafka.feed(b"5000")
    app = kafka.app()
    table = app.Table("sizes", partitions=1, extra_topic_configs={"max.message.bytes": "2000"})

    @app.agent(app.topic(kafka.source))
    async def keep(stream):
        async for size in stream:
            table["key"] = "x" * size

    await app.start()
    await until(lambda: app.crashed, 60, "the end")
    await app.stop()

    assert "max.message.bytes" in str(app.crash_reason)
    assert kafka.stock.unread(kafka.group, kafka.source)[0]
