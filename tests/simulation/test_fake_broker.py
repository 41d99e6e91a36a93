"""What readers and writers see of the fake broker is what they would see of Kafka."""

import asyncio

import pytest
from aiokafka import errors

from connectors.batches.batch_queue import BatchQueue
from connectors.batches.record_batch import build_batch, read_records, split_batches
from connectors.kafka.producer.receipts import read_uncommitted
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from tests.harness.simulated.broker import FakeBroker
from tests.harness.waiting import pause_s

TP = ("t", 0)


@pytest.fixture
def log():
    cluster = MemoryCluster(lambda: 0)
    cluster.create(TopicSpec("t", 1))
    return FakeBroker(cluster).attach(MemoryLog(cluster))


async def begun(log, name, *keys):
    """Return a producer whose open transaction holds a record for each key."""
    producer = (await log.open_writer(name))._producer
    await producer.cluster.refresh(["t"])
    await producer.begin([TP], is_patient=True)
    batch = build_batch([NewRecord(key, name.encode()) for key in keys])
    await producer.write({TP: BatchQueue(TP, [batch], 1_000)})
    return producer


async def test_an_open_transaction_hides_later_ones_until_it_times_out(log):
    slow = await begun(log, "slow", b"a")
    await (await begun(log, "quick", b"b")).end(commit=True)
    assert await log.end_offsets("t") == {0: 0}

    (read,) = await anext(tail := log.tail("t", {0: 0}))
    await tail.aclose()

    assert asyncio.get_running_loop().time() == pytest.approx(10, abs=0.1)
    assert [(record.offset, record.value) for record in read.records] == [(1, b"quick")]
    assert await log.end_offsets("t") == {0: 4}
    with pytest.raises(errors.ProducerFenced):
        await slow.end(commit=True)


async def test_a_new_owner_of_an_id_aborts_its_transaction(log):
    earlier = await begun(log, "id", b"a")
    await (await begun(log, "id", b"b")).end(commit=True)
    await pause_s(0.1)

    assert [record.key for record in (await log.read(*TP, 0, 4)).records] == [b"b"]
    with pytest.raises(errors.ProducerFenced):
        await earlier.end(commit=True)


async def test_compaction_keeps_offsets_markers_and_what_is_undecided(log):
    await (await begun(log, "first", b"a", b"b")).end(commit=True)
    await (await begun(log, "second", b"a")).end(commit=True)
    await pause_s(0.1)
    await (await begun(log, "aborted", b"b")).end(commit=False)
    await pause_s(0.1)
    undecided = await begun(log, "undecided", b"a", b"a")

    log._cluster.compact(TP)

    batches = split_batches(await read_uncommitted(undecided.cluster, TP, 0, 1 << 20))
    records = [record for _, batch in batches for record in read_records(batch)]
    commit, abort = b"\0\0\0\1", b"\0\0\0\0"
    keys = [record.key for record in records]
    assert keys == [b"b", b"a", commit, commit, abort, b"a", b"a"]
    assert [record.offset for record in records] == [1, 2, 3, 4, 6, 7, 8]
