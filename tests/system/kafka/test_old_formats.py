"""Topics that a real Kafka 2.8 stores in formats v0 and v1; librdkafka writes, and reads too."""

import asyncio

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from connectors.batches.record_batch import read_records
from connectors.kafka.log import KafkaLog
from connectors.log import LogRecord, TopicSpec
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import OLD_KAFKA
from tests.harness.regions import new_broker, running
from tests.harness.waiting import until

pytestmark = pytest.mark.long("unit/properties/test_old_formats.py")

FORMAT = "message.format.version"
VERSIONS = ("0.9.0", "0.10.2", "2.8")  # by format
CODECS = ("none", "gzip", "snappy", "lz4")
COUNT = 30  # records in each codec
FIRST_MS = 1_600_000_000_000
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.bytes": "8000"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"log.cleaner.enable": "true", "log.cleaner.backoff.ms": "100"}
    with running(new_broker(tmp_path_factory.mktemp("old"), settings, version=OLD_KAFKA)) as broker:
        yield broker


@pytest.fixture
async def log(broker):
    async with KafkaLog({"bootstrap_servers": broker.bootstrap}) as log:
        yield log


async def new_topic(log, magic, settings=None):
    own = {FORMAT: VERSIONS[magic], "retention.ms": "-1", **(settings or {})}
    spec = TopicSpec(unique_topic("old"), 1, 1, own)
    assert await log.create_each([spec]) == {spec.name: {}}
    return spec.name


def produce(broker, topic, *, has_keys=False):
    """Write a batch in each codec. Every third key comes again; some keys and values are null."""
    for codec in CODECS:
        settings = {"compression.type": codec, "linger.ms": 1_000, "log_level": 0}
        producer = Producer({"bootstrap.servers": broker.bootstrap, **settings})
        producer.list_topics(topic)
        for n in range(COUNT):
            key = f"{codec}-{n}" if n % 3 else "again" if has_keys or n % 2 else None
            producer.produce(topic, b"%d," % n * 30 if n % 7 else None, key, timestamp=FIRST_MS + n)
        assert producer.flush(30) == 0


def consumed(broker, topic):
    settings = {"group.id": "unused", "enable.partition.eof": True, "check.crcs": True}
    consumer, records = Consumer({"bootstrap.servers": broker.bootstrap, **settings}), []
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while not (one := consumer.poll(30)).error():
            kind, time_ms = one.timestamp()  # of kind 0, there is none
            records.append(
                LogRecord(one.offset(), time_ms if kind else -1, one.key(), one.value(), ())
            )
        assert one.error().code() == KafkaError._PARTITION_EOF
    finally:
        consumer.close()
    return records


def stored_kinds(broker, topic):
    """Return the format of each entry on disk, and the codec of the old ones."""
    kinds = set()
    for segment in broker.data_dir.glob(f"*/{topic}-0/*.log"):
        data, at = segment.read_bytes(), 0
        while at < len(data):
            kinds.add((data[at + 16], data[at + 17] & 7 if data[at + 16] < 2 else None))
            at += 12 + int.from_bytes(data[at + 8 : at + 12])
    return kinds


async def followed(log, topic, offset, end, **options):
    """Return the records as the mirror gets them."""
    reader, records = await log.open_batches(), []
    reader.follow(topic, 0, offset, **options)
    try:
        async with asyncio.timeout(30):
            while offset < end:
                for fetched in await reader.read():
                    assert fetched.error is None
                    records += (r for batch in fetched.batches for r in read_records(batch))
                    offset = fetched.to_offset
    finally:
        await reader.close()
    return records


async def assert_same_records(broker, log, topic):
    expected = await asyncio.to_thread(consumed, broker, topic)
    end = expected[-1].offset + 1
    for start in (0, *range(COUNT // 2, end, COUNT)):  # in the middle of each wrapper
        rest = [record for record in expected if record.offset >= start]
        assert await followed(log, topic, start, end) == rest
        assert [*(await log.read(topic, 0, start, end)).records] == rest
    return expected


async def test_a_topic_that_has_lived_through_all_formats(broker, log):
    topic = await new_topic(log, 0)
    for version in VERSIONS:
        assert not await log.alter_topic_settings(topic, {FORMAT: version})
        await asyncio.to_thread(produce, broker, topic)

    records = await assert_same_records(broker, log, topic)

    assert stored_kinds(broker, topic) == {(m, c) for m in (0, 1) for c in range(4)} | {(2, None)}
    assert [r.record_time_ms for r in records[:: 4 * COUNT]] == [-1, FIRST_MS, FIRST_MS]
    assert len(records) == 12 * COUNT
    assert await log.offsets_at(topic, {0: FIRST_MS + 5}) == {0: 4 * COUNT + 5}


async def test_records_have_the_append_time_of_their_wrapper(broker, log):
    topic = await new_topic(log, 1, {"message.timestamp.type": "LogAppendTime"})
    await asyncio.to_thread(produce, broker, topic)

    records = await assert_same_records(broker, log, topic)

    assert min(record.record_time_ms for record in records) > FIRST_MS + COUNT


@pytest.mark.parametrize("magic", [0, 1])
async def test_wrappers_that_the_log_cleaner_has_thinned(broker, log, magic):
    topic = await new_topic(log, magic, COMPACTED)
    for _ in range(2):  # the second round closes the segments of the first
        await asyncio.to_thread(produce, broker, topic, has_keys=True)
    await asyncio.to_thread(produce, broker, topic, has_keys=True)

    async def is_thinned():
        records = (await log.read(topic, 0, 0, 12 * COUNT)).records
        return sum(record.offset < 8 * COUNT and record.key == b"again" for record in records) <= 1

    await until(is_thinned, 60, "compaction")
    assert not await log.alter_topic_settings(topic, {"cleanup.policy": "delete"})  # hold still

    records = await assert_same_records(broker, log, topic)

    assert len(records) < 8 * COUNT
    assert stored_kinds(broker, topic) == {(magic, codec) for codec in range(4)}


@pytest.mark.parametrize("magic", [0, 1])
async def test_a_reader_can_begin_at_the_end_or_at_a_time(broker, log, magic):
    topic = await new_topic(log, magic)
    await asyncio.to_thread(produce, broker, topic)
    bounds = (await log.partition_offsets([(topic, 0)]))[topic, 0]
    end, epoch = bounds.last_stable_offset, None if bounds.leader_epoch < 0 else bounds.leader_epoch

    # Without a timestamp, a record is older than any time.
    assert await log.offsets_at(topic, {0: FIRST_MS + 5}) == {0: 5 if magic else end}
    await asyncio.to_thread(produce, broker, topic)
    assert len(await followed(log, topic, end, 2 * end, leader_epoch=epoch)) == end
