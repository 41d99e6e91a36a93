"""What a writer does with records outside of transactions."""

import asyncio

import pytest

from connectors.batches.record_batch import build_batch
from connectors.log import Append, NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.errors import WriterFencedError
from tests.harness.simulated.broker import FakeBroker
from tests.harness.waiting import pause_s

SLOT, COPY, OTHER = ("positions", 0), ("orders", 0), ("orders", 1)
COUNT = 200  # too many records for a batch to be joined
BATCH = build_batch([NewRecord(b"k", bytes(500), (), 1)] * COUNT, 0)


@pytest.fixture
def cluster():
    cluster = MemoryCluster(lambda: 0)
    cluster.create(TopicSpec("orders", 2))
    cluster.create(TopicSpec("positions", 1))
    return cluster


@pytest.fixture
def broker(cluster):
    return FakeBroker(cluster)


@pytest.fixture(params=["kafka", "memory"])
def log(request, cluster, broker):
    return broker.attach(MemoryLog(cluster)) if request.param == "kafka" else MemoryLog(cluster)


async def claimed(opening):
    writer = await opening
    await writer.claim(*SLOT, b"claim")
    await pause_s(0.1)
    return writer


async def copy(writer, *more, count=1, checkpoint=lambda _: [[NewRecord(b"position", b"1")]]):
    outside = Append(*COPY, batches=[BATCH] * count, is_transactional=False)
    return await writer.append_some([outside, *more], [SLOT], checkpoint)


def end(cluster, tp):
    return cluster.bounds(tp).high_watermark


async def test_no_marker_is_written_and_the_checkpoint_follows_the_records(log, cluster):
    writer, ends = await claimed(log.open_unfenced_writer("w")), []

    def checkpoint(written):
        ends.append((written[0].end.offset, end(cluster, COPY), end(cluster, SLOT)))
        return [[NewRecord(b"position", b"1")]]

    await copy(writer, count=2, checkpoint=checkpoint)
    await pause_s(1)

    assert ends == [(2 * COUNT, 2 * COUNT, 1)]
    assert (end(cluster, COPY), end(cluster, SLOT)) == (2 * COUNT, 2)


async def test_a_transactional_writer_marks_only_what_is_in_its_transaction(log, cluster):
    await copy(await claimed(log.open_writer("w")), Append(*OTHER, batches=[BATCH]))
    await pause_s(1)

    assert (end(cluster, COPY), end(cluster, OTHER)) == (COUNT, COUNT + 1)


@pytest.mark.parametrize("earlier", ["open_writer", "open_unfenced_writer"])
@pytest.mark.parametrize("later", ["open_writer", "open_unfenced_writer"])
async def test_a_writer_that_finds_a_later_claim_writes_nothing(log, cluster, earlier, later):
    writer = await claimed(getattr(log, earlier)("earlier"))
    await copy(writer)
    await claimed(getattr(log, later)("later"))

    with pytest.raises(WriterFencedError):
        await copy(writer)
    assert end(cluster, COPY) == COUNT


async def test_a_claim_made_while_records_are_written_aborts_the_transaction(broker, cluster):
    writer = await claimed(broker.open_writer("earlier"))
    cluster.append(*SLOT, NewRecord(b"of a sibling", b""))
    broker.bytes_per_s = len(BATCH)
    copying = asyncio.ensure_future(copy(writer))
    await pause_s(0.5)
    cluster.append(*SLOT, NewRecord(b"claim", b""))

    with pytest.raises(WriterFencedError):
        await copying


async def test_a_partition_has_one_request_in_flight(broker):
    writer, send, in_flight = await claimed(broker.open_unfenced_writer("w")), broker.send, [0]

    async def counting(*arguments):
        in_flight.append(in_flight[-1] + 1)
        response = await send(*arguments)
        in_flight.append(in_flight[-1] - 1)
        return response

    broker.send = counting
    (written,) = await copy(writer, count=10)

    assert (len(written.batches), max(in_flight)) == (10, 1)


async def test_a_batch_whose_answer_is_lost_is_written_once(broker, cluster):
    writer = await claimed(broker.open_unfenced_writer("w"))
    broker.unanswered = {"Produce"}

    (written,) = await copy(writer, count=2)

    assert (written.offsets, end(cluster, COPY), broker.break_count) == ([0, COUNT], 2 * COUNT, 1)
