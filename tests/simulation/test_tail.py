"""A tail that has taken the main reader's fetches ends, and goes on, as its own reader would."""

import asyncio
import uuid
from types import SimpleNamespace

import pytest
from aiokafka import errors

from connectors.batches.record_batch import build_batch
from connectors.kafka.consumer.batch_reader import KafkaBatchReader
from connectors.kafka.consumer.shared_reader import ReadPosition, SharedReader
from connectors.kafka.consumer.tail import Tail
from connectors.kafka.protocol.capabilities import Capabilities
from connectors.kafka.protocol.fetch import Fetch, FetchResponse, PartitionData
from connectors.log import NewRecord
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import OffsetOutOfRangeError
from tests.harness.waiting import pause_s

CLIENT = {"request_timeout_ms": 10_000}
BATCH = build_batch([NewRecord(None, b"v")])
PARTITIONS = range(2)


class Brokers:
    """Stands in for `Connections`. Broker `n` leads partition `n` of the topic `t`."""

    def __init__(self):
        self.capabilities = Capabilities()
        self.topic_id, self.ends, self.delays_s = "ab" * 16, [0, 0], [0.01, 0.01]
        self.unreachable = set()

    async def connect(self, *_):
        pass

    async def close(self):
        pass

    def forget_all_but(self, _addresses):
        pass

    async def send(self, address, request, _lane, _on_bytes=None):
        if isinstance(request, Fetch):
            return await self._fetch(address[1], request)
        rows = [(0, n, n, 0, [n], [n]) for n in PARTITIONS]
        return SimpleNamespace(
            brokers=[(n, "broker", n) for n in PARTITIONS],
            topics=[(0, "t", uuid.UUID(self.topic_id), False, rows)],
        )

    async def _fetch(self, number, request):
        await pause_s(self.delays_s[number])
        if number in self.unreachable:
            raise errors.KafkaConnectionError
        (fetch,), end = request.partitions, self.ends[number]
        code = errors.OffsetOutOfRangeError.errno if fetch.offset > end else 0
        records = b"".join(at.to_bytes(8) + BATCH[8:] for at in range(fetch.offset, end))
        return FetchResponse(0, 0, {fetch[:2]: PartitionData(code, end, end, [], records, None)})


@pytest.fixture
def brokers():
    return Brokers()


@pytest.fixture
async def open_tail(brokers):
    """Returns the tail, and the task that keeps the main reader going."""

    async def read_main():
        while True:
            await shared.read()

    async def start(*offsets):
        for number in PARTITIONS:
            shared.follow(("t", number), 0)
        shared._reader._cluster.connections = brokers
        tasks.append(asyncio.ensure_future(read_main()))
        await pause_s(1)
        reader = KafkaBatchReader(CLIENT)
        reader._cluster.connections = brokers
        positions = {("t", n): ReadPosition(offset) for n, offset in enumerate(offsets)}
        tails.append(Tail(reader, shared, positions))
        return tails[0], tasks[0]

    shared, tasks, tails = SharedReader(CLIENT), [], []
    yield start
    tasks[0].cancel()
    await tails[0].close()
    await shared.close()


async def next_result(tail):
    (result,) = await asyncio.wait_for(tail.read(), 60)
    return result


async def test_an_offset_beyond_the_end_fails_although_another_broker_answers_first(
    brokers, open_tail
):
    brokers.ends, brokers.delays_s = [1, 1], [0.01, 0.05]
    tail, _ = await open_tail(0, 5)
    assert (await next_result(tail)).partition == 0

    assert isinstance((await next_result(tail)).error, OffsetOutOfRangeError)


@pytest.mark.parametrize("topic_id", ["ab" * 16, NO_TOPIC_ID], ids=["with id", "without id"])
async def test_a_tail_that_is_on_its_own_again_waits_for_a_broker(brokers, open_tail, topic_id):
    brokers.topic_id = topic_id
    tail, main = await open_tail(0, 0)
    while tail._subscription is None:
        brokers.ends[0] += 1
        await next_result(tail)
    main.cancel()
    brokers.unreachable.add(0)
    brokers.ends[0] += 1
    asyncio.get_running_loop().call_later(2, brokers.unreachable.clear)

    result = await next_result(tail)

    assert (result.error, result.to_offset) == (None, brokers.ends[0])
