"""What a node's Faust consumer makes of a fetch."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from connectors.batches.opening import TURN_BYTES
from connectors.batches.record_batch import build_batch, scan_fetch, sealed
from connectors.log import FetchedBatches, NewRecord, plain_headers
from streams.topics import REPLICA, STATE, UNREADABLE
from streams.worker.batch_delivery import EVENT_BYTES, Delivery, DeliveryReader, in_events
from streams.worker.fetch_pace import FetchPace
from tests.harness.kernels import random_fetch


async def deliveries_of(data, offset=0, aborted=()):
    """Return those of one fetch, and the offset from which the partition is followed next."""
    batches, end, _, error = scan_fetch(data, offset, aborted, is_for_producing=False)
    results = [FetchedBatches(STATE, 0, offset, end, end, batches)]
    results += [FetchedBatches(STATE, 0, end, end, end, [], error)] if error else []
    reader, followed = reader_of(results, {(STATE, 0): offset})
    assert followed.get_nowait() == offset
    deliveries = await reader.read()
    return deliveries, await followed.get() if error else reader.offsets[STATE, 0]


def reader_of(results, offsets):
    followed = asyncio.Queue()

    async def read():
        return results

    shared = SimpleNamespace(
        read=read, follow=lambda _, at: followed.put_nowait(at), unfollow_all=lambda: None
    )
    reader = DeliveryReader(SimpleNamespace(shared_reader=shared), FetchPace())
    reader.seek(offsets)
    return reader, followed


def stored(offset, count, value=b"v"):
    return offset.to_bytes(8) + build_batch([NewRecord(None, value, (), 1)] * count)[8:]


async def test_one_delivery_has_the_committed_records_from_the_position_on():
    for seed in range(200):
        dice = Random(seed)
        fetch = random_fetch(dice)
        start = dice.choice(fetch.offsets)

        deliveries, next_offset = await deliveries_of(b"".join(fetch.batches), start, fetch.aborted)

        records = [r for delivery in deliveries for part in delivery.portions() for r in part]
        assert records == [
            record._replace(headers=plain_headers(record.headers))
            for record in fetch.committed
            if record.offset >= start
        ]
        assert [delivery.gap_from for delivery in deliveries] in ([start], [])
        assert next_offset >= max([start, *(record.offset + 1 for record in records)])


@pytest.mark.parametrize(
    ("value", "sizes"),
    [(b"v", [256, 256, 83]), (bytes(1_000), [256, 256, 83]), (bytes(200_000), [1] * 5)],
    ids=["small", "usual", "large"],
)
async def test_portions_are_bounded_in_records_and_bytes(value, sizes):
    (delivery,), _ = await deliveries_of(stored(0, sum(sizes) + 5, value), offset=5)

    assert [len(portion) for portion in delivery.portions()] == sizes
    assert delivery.record_count == sum(sizes)


async def test_a_damaged_batch_becomes_a_stand_in_behind_the_good_records():
    deliveries, next_offset = await deliveries_of(
        stored(0, 2) + stored(2, 2)[:-1] + b"\xff" + stored(4, 2)
    )

    records = [record for delivery in deliveries for part in delivery.portions() for record in part]
    assert [(r.offset, r.headers) for r in records] == [(0, ()), (1, ()), (2, UNREADABLE)]
    assert next_offset == 3


async def test_undecodable_records_with_a_right_checksum_become_a_stand_in():
    (delivery,), _ = await deliveries_of(stored(0, 2) + sealed(stored(2, 2)[:-3]))

    assert [[(r.offset, r.headers) for r in part] for part in delivery.portions()] == [
        [(0, ()), (1, ())],
        [(3, UNREADABLE)],
    ]


async def test_partitions_with_a_backlog_take_turns_and_a_quiet_one_is_in_the_first():
    def backlog(partition, offsets):
        batches = [stored(offset, 1, bytes(TURN_BYTES // 2)) for offset in offsets]
        return FetchedBatches(STATE, partition, offsets.start, offsets.stop + 1, 99, batches)

    fetch = [backlog(0, range(3)), backlog(0, range(4, 11)), backlog(1, range(5))]
    starts = {(STATE, partition): 0 for partition in range(3)}
    reader, _ = reader_of([*fetch, backlog(2, range(1))], starts)

    deliveries = await reader.read()

    offsets = [[r.offset for part in one.portions() for r in part] for one in deliveries]
    assert [(one.fetched.partition, one.gap_from) for one in deliveries] == [
        *[(0, 0), (1, 0), (2, 0)],
        *[(0, 2), (0, 3), (1, 2)],
        *[(0, 5), (1, 4)],
        (0, 7),
    ]
    assert offsets == [[0, 1], [0, 1], [0], [2], [4], [2, 3], [5, 6], [4], [7, 8, 9, 10]]
    assert [*reader.offsets.values()] == [12, 6, 2]


def test_an_event_has_one_topic_and_a_bounded_size():
    half = EVENT_BYTES // 2
    parts = [(STATE, half), (REPLICA, 1), (STATE, half), (STATE, 3 * half), (STATE, 1)]
    deliveries = [
        Delivery(FetchedBatches(topic, partition, 0, 1, 1, []), 1, 0.0, 0, size_bytes)
        for partition, (topic, size_bytes) in enumerate(parts)
    ]

    events = [[part.fetched.partition for part in event] for event in in_events(deliveries)]

    assert events == [[0, 2], [3], [1], [4]]
