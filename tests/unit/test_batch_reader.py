"""The reader against what other clusters do: followers, slow reads, and fetches by name."""

import asyncio
import math
import uuid
from types import SimpleNamespace

import pytest
from aiokafka import errors

from connectors.batches.record_batch import build_batch
from connectors.errors import LogDivergedError, TopicIdChangedError
from connectors.kafka.consumer.batch_reader import KafkaBatchReader
from connectors.kafka.protocol.capabilities import Capabilities
from connectors.kafka.protocol.fetch import Fetch, FetchResponse, PartitionData
from connectors.kafka.protocol.requests import ListOffsets, OffsetForLeaderEpoch
from connectors.log import NewRecord
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogUnavailableError
from tests.harness.waiting import pause_s

LEADER, FOLLOWER = 1, 2
BATCH = build_batch([NewRecord(None, b"v")])


class Brokers:
    """Stands in for `Connections`. The topic `t` has one record in each of two partitions."""

    def __init__(self):
        self.capabilities = Capabilities()
        self.topic_id, self.epoch, self.epoch_end = "ab" * 16, 0, (0, 1)
        self.in_sync, self.unreachable = [LEADER, FOLLOWER], set()
        self.follower_error = self.read_ms = 0
        self.served_by, self.fetch_versions = [], (4, 13)

    async def connect(self, *_):
        pass

    async def close(self):
        pass

    def forget_all_but(self, _addresses):
        pass

    async def send(self, address, request, _lane, _on_bytes=None):
        await pause_s(0.01)
        if isinstance(request, Fetch):
            return await self._fetch(address[1], request)
        if isinstance(request, OffsetForLeaderEpoch):
            return SimpleNamespace(topics=[("t", [(0, 0, *self.epoch_end)])])
        if isinstance(request, ListOffsets):
            return SimpleNamespace(topics=[("t", [(0, 0, -1, 1)])])
        rows = [(0, n, LEADER, self.epoch, [LEADER, FOLLOWER], self.in_sync) for n in range(2)]
        return SimpleNamespace(
            brokers=[(n, "broker", n) for n in (LEADER, FOLLOWER)],
            topics=[(0, "t", uuid.UUID(self.topic_id), False, rows)],
        )

    async def _fetch(self, broker, request):
        request.prepare({1: self.fetch_versions})
        if broker in self.unreachable:
            raise errors.KafkaConnectionError
        data = PartitionData(0, 1, 1, [], b"", None)
        if broker == LEADER and request.rack and FOLLOWER in self.in_sync:
            data = data._replace(preferred_replica=FOLLOWER)
        elif broker == FOLLOWER and self.follower_error:
            data = data._replace(error_code=self.follower_error)
        elif request.partitions[0].offset or request.wait_ms < self.read_ms:
            self.served_by.append(broker)
            await pause_s(request.wait_ms / 1_000)
        else:
            self.served_by.append(broker)
            data = data._replace(records=BATCH)
        return FetchResponse(0, 0, {fetch[:2]: data for fetch in request.partitions})


@pytest.fixture
def brokers():
    return Brokers()


@pytest.fixture
async def open_reader(brokers):
    def start(**client):
        readers.append(reader := KafkaBatchReader({"request_timeout_ms": 10_000, **client}))
        reader._cluster.connections = brokers
        reader.start()
        return reader

    readers = []
    yield start
    for reader in readers:
        await reader.close()


async def next_result(reader, timeout_s=60):
    (result,) = await asyncio.wait_for(reader.read(), timeout_s)
    return result


async def idles(reader, seconds):
    with pytest.raises(TimeoutError):
        await next_result(reader, seconds)


async def test_a_follower_in_our_rack_is_read_while_it_is_in_sync(brokers, open_reader):
    reader = open_reader(client_rack="b")
    reader.follow("t", 0, 0)
    assert (await next_result(reader)).to_offset == 1
    await idles(reader, 30)
    assert {*brokers.served_by} == {FOLLOWER}
    brokers.in_sync = [LEADER]
    await idles(reader, 7)
    assert brokers.served_by[-1] == LEADER


@pytest.mark.parametrize("is_reachable", [True, False])
async def test_only_the_leader_can_fail_a_partition(brokers, open_reader, is_reachable):
    brokers.follower_error = errors.OffsetOutOfRangeError.errno
    brokers.unreachable = set() if is_reachable else {FOLLOWER}
    reader = open_reader(client_rack="b")
    reader.follow("t", 0, 0)
    result = await next_result(reader)
    assert (result.to_offset, result.error, brokers.served_by) == (1, None, [LEADER])


async def test_a_slow_read_gets_its_time_although_another_partition_is_paused(brokers, open_reader):
    brokers.read_ms, reader = 3_000, open_reader()
    reader.follow("t", 0, 0)
    reader.follow("t", 1, 0)
    reader.pause("t", 1)
    assert (await next_result(reader)).to_offset == 1


@pytest.mark.parametrize(
    ("epoch_end", "is_truncated"),
    [((0, 1), False), ((0, 0), True), ((-1, -1), False)],
    ids=["whole", "truncated", "old format"],
)
async def test_a_new_leader_confirms_a_position_that_is_fetched_by_name(
    brokers, open_reader, epoch_end, is_truncated
):
    brokers.capabilities = Capabilities(has_fetch_by_id=False)
    brokers.epoch, brokers.epoch_end, reader = 1, epoch_end, open_reader()
    reader.follow("t", 0, 1, leader_epoch=0)
    if is_truncated:
        assert isinstance((await next_result(reader)).error, LogDivergedError)
    else:
        await idles(reader, 5)
    assert bool(brokers.served_by) != is_truncated


async def test_records_that_came_by_name_from_another_topic_are_dropped(brokers, open_reader):
    brokers.capabilities, brokers.read_ms = Capabilities(has_fetch_by_id=False), math.inf
    reader = open_reader()
    reader.follow("t", 0, 0)
    await idles(reader, 1)
    brokers.topic_id, brokers.read_ms = "cd" * 16, 0
    result = await next_result(reader)
    assert (result.batches, type(result.error)) == ([], TopicIdChangedError)


async def test_after_a_long_pause_the_caller_has_to_confirm_a_topic_without_id(
    brokers, open_reader
):
    brokers.topic_id, reader = NO_TOPIC_ID, open_reader()
    reader.follow("t", 0, 1, topic_id=NO_TOPIC_ID)
    await idles(reader, 60)
    reader.pause("t", 0)
    await idles(reader, 15)
    reader.resume("t", 0)
    assert "has to be confirmed" in str((await next_result(reader)).error)


async def test_after_an_error_the_caller_has_to_confirm_a_topic_without_id(brokers, open_reader):
    brokers.topic_id, reader = NO_TOPIC_ID, open_reader()
    reader.follow("t", 0, 0, topic_id=NO_TOPIC_ID)
    await next_result(reader)
    brokers.unreachable = {LEADER}
    assert isinstance((await next_result(reader)).error, LogUnavailableError)


async def test_a_broker_without_our_fetch_versions_is_named(brokers, open_reader):
    brokers.fetch_versions, reader = (0, 4), open_reader()
    reader.follow("t", 0, 0)
    assert "has Fetch v0 to v4" in str((await next_result(reader)).error)


async def test_by_name_one_partition_of_a_new_topic_ends_the_idle_ones_too(brokers, open_reader):
    async def only_the_first_has_records(broker, request):
        response = await fetch(broker, request)
        response.partitions["t", 1] = PartitionData(0, 0, 0, [], b"", None)
        brokers.topic_id = "cd" * 16
        return response

    fetch, brokers._fetch = brokers._fetch, only_the_first_has_records
    brokers.capabilities = Capabilities(has_fetch_by_id=False)
    reader = open_reader()
    for partition in range(2):
        reader.follow("t", partition, 0)
    assert [type(result.error) for result in await reader.read()] == [TopicIdChangedError] * 2
