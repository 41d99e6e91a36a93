"""The promise of whole batches: read from one topic, appended to another, never opened between."""

import asyncio
import os
from collections.abc import Sequence

import pytest

from connectors.kafka.consumer import batch_reader as kafka_batch_reader
from connectors.log import Append, FetchedBatches, Log, LogRecord, NewRecord
from schemas.errors import OffsetOutOfRangeError, UnknownPartitionError
from tests.harness.clusters import Cluster, OnKafka, flat, new_topic, take, values
from tests.harness.kafka import unique_topic
from tests.harness.waiting import pause_s


async def batches_until(log: Log, topic: str, end: int, at: int = 0) -> list[FetchedBatches]:
    """Return what a reader gives of partition 0 up to an offset."""
    reader = await log.open_batches()
    reader.follow(topic, 0, at)
    found: list[FetchedBatches] = []
    while at < end:
        for part in await asyncio.wait_for(reader.read(), 60):
            assert part.error is None
            assert part.from_offset == at
            at = part.to_offset
            found.append(part)
    await reader.close()
    return found


async def copied(log: Log, source: str, end: int, at: int = 0, **settings: str) -> list[LogRecord]:
    """Copy a topic by its batches, and return the records of the copy."""
    target = await new_topic(log, 1, **settings)
    writer = await log.open_writer(unique_topic("copier"))
    batches = [b for found in await batches_until(log, source, end, at) for b in found.batches]
    (offsets,) = await writer.append_all([Append(target, 0, batches=batches)])
    await writer.close()
    assert len(offsets) == len(batches)
    ends = {0: offsets[-1] + 1}
    return flat(await take(log, target, {0: 0}, ends))


def bare(records: Sequence[LogRecord | NewRecord]) -> list[tuple[object, ...]]:
    return [(r.record_time_ms, r.key, r.value, r.headers) for r in records]


async def test_a_copy_has_the_same_records(log: Log) -> None:
    source = await new_topic(log)
    sent = [
        NewRecord(b"k%d" % n, None if n % 7 == 0 else b"v" * n, (("h", b"%d" % n),), 10**12 + n)
        for n in range(200)
    ]
    offsets = [
        o for at in range(0, 200, 20) for o in await log.append(source, 0, sent[at : at + 20])
    ]
    assert bare(await copied(log, source, offsets[-1] + 1)) == bare(sent)


async def test_a_copy_may_begin_inside_a_batch(log: Log) -> None:
    source = await new_topic(log)
    sent = [NewRecord(b"k", b"%d" % n, (), 10**12 + n) for n in range(10)]
    offsets = await log.append(source, 0, sent)
    assert bare(await copied(log, source, offsets[-1] + 1, at=offsets[4])) == bare(sent[4:])


async def test_aborted_records_and_markers_are_left_out(cluster: Cluster) -> None:
    source = await new_topic(cluster.log)
    await cluster.log.append(source, 0, values("a"))
    await cluster.abort(source, 0, values("gone", "gone too"))
    writer = await cluster.log.open_writer(unique_topic("writer"))
    await writer.append(source, 0, values("b"))
    await writer.close()
    (last,) = await cluster.log.append(source, 0, values("c"))
    found = await copied(cluster.log, source, last + 1)
    assert [record.value for record in found] == [b"a", b"b", b"c"]
    assert await cluster.log.stored_until((source, 0), 0) >= last + 1


async def test_an_append_to_several_partitions_is_seen_whole(log: Log) -> None:
    first, second = await new_topic(log), await new_topic(log)
    writer = await log.open_writer(unique_topic("writer"))
    offsets = await writer.append_all(
        [Append(first, 0, values("a", "b")), Append(second, 0, values("c"))]
    )
    await writer.close()
    assert [len(one) for one in offsets] == [2, 1]
    found = await take(log, second, {0: 0}, {0: offsets[1][0] + 1})
    assert [record.value for record in flat(found)] == [b"c"]


async def test_a_partition_that_is_not_there_costs_only_its_append(log: Log) -> None:
    topic = await new_topic(log)
    writer = await log.open_writer(unique_topic("writer"))
    with pytest.raises(UnknownPartitionError):
        await writer.append_all([Append(topic, 0, values("a")), Append(topic, 7, values("b"))])
    ((offset,),) = await writer.append_all([Append(topic, 0, values("c"))])
    await writer.close()
    found = flat(await take(log, topic, {0: 0}, {0: offset + 1}))
    assert [record.value for record in found] == [b"c"]


async def test_busy_partitions_do_not_keep_a_quiet_one_waiting(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not isinstance(cluster, OnKafka):
        pytest.skip("a log in memory returns all that is new")
    monkeypatch.setattr(kafka_batch_reader, "JOINING_FETCH_BYTES", 10_000)
    monkeypatch.setattr(kafka_batch_reader, "RESPONSE_BYTES", 20_000)
    busy, quiet = await new_topic(cluster.log, 4), await new_topic(cluster.log)
    for partition in range(4):
        for _ in range(20):
            noise = NewRecord(None, os.urandom(9_000))
            await cluster.log.append(busy, partition, [noise])
    await cluster.log.append(quiet, 0, values("a"))
    reader = await cluster.log.open_batches()
    reader.follow(quiet, 0, 0)
    await reader.read()  # now it knows who leads the partition
    for partition in range(4):
        reader.follow(busy, partition, 0)
    reader.follow(quiet, 0, 0)  # behind them
    found = await reader.read()
    while all(one.topic != quiet for one in found):
        found += await reader.read()
    await reader.close()
    assert sum(len(one.batches) for one in found) < 60  # of 81


async def test_an_offset_that_is_gone_ends_only_its_partition(cluster: Cluster) -> None:
    gone, good = await new_topic(cluster.log), await new_topic(cluster.log)
    await cluster.log.append(gone, 0, values("a", "b", "c"))
    await cluster.truncate(gone, 0, 2)
    await cluster.log.append(good, 0, values("d"))
    reader = await cluster.log.open_batches()
    reader.follow(gone, 0, 0)
    reader.follow(good, 0, 0)
    found: dict[str, FetchedBatches] = {}
    while len(found) < 2:
        found |= {one.topic: one for one in await reader.read()}
    await reader.close()
    assert isinstance(found[gone].error, OffsetOutOfRangeError)
    assert found[good].to_offset == 1


async def test_a_paused_partition_waits_and_loses_nothing(log: Log) -> None:
    slow, quick = await new_topic(log), await new_topic(log)
    reader = await log.open_batches()
    reader.follow(slow, 0, 0)
    reader.follow(quick, 0, 0)
    reader.pause(slow, 0)
    await log.append(slow, 0, values("a"))
    await log.append(quick, 0, values("b"))
    assert [one.topic for one in await reader.read()] == [quick]
    reader.resume(slow, 0)
    assert [one[:4] for one in await reader.read()] == [(slow, 0, 0, 1)]
    await reader.close()


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
async def test_every_codec_and_a_broker_that_stamps_times(cluster: Cluster, codec: str) -> None:
    if not isinstance(cluster, OnKafka):
        pytest.skip("codecs and stamps are Kafka's")
    compression = "uncompressed" if codec == "none" else codec
    source = await new_topic(
        cluster.log, compression_type=compression, message_timestamp_type="LogAppendTime"
    )
    offsets = await cluster.log.append(source, 0, values("a", "b"))
    expected = flat(await take(cluster.log, source, {0: 0}, {0: offsets[-1] + 1}))
    assert bare(await copied(cluster.log, source, offsets[-1] + 1)) == bare(expected)


async def test_a_compacted_topic_with_gaps(cluster: Cluster) -> None:
    if not isinstance(cluster, OnKafka):
        pytest.skip("compaction is Kafka's")
    settings = {
        "cleanup_policy": "compact",
        "segment_ms": "100",
        "min_cleanable_dirty_ratio": "0.01",
        "max_compaction_lag_ms": "100",
    }
    source = await new_topic(cluster.log, 1, **settings)
    for n in range(6):
        keyed = [NewRecord(b"%d" % (k % 3), b"%d" % n) for k in range(9)]
        (*_, last) = await cluster.log.append(source, 0, keyed)
    end = last + 1
    async with asyncio.timeout(60):
        while len(found := flat(await take(cluster.log, source, {0: 0}, {0: end}))) > 30:
            (*_, last) = await cluster.log.append(source, 0, [NewRecord(b"x", b"x")])
            end = last + 1
            await pause_s(0.3)
    copy = bare(await copied(cluster.log, source, end, cleanup_policy="compact"))
    later = bare(flat(await take(cluster.log, source, {0: 0}, {0: end})))
    assert {*later} <= {*copy} <= {*bare(found)}  # the source may be compacted at any time
