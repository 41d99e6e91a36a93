"""What a node's Faust consumer makes of a fetch."""

from random import Random

import pytest
from aiokafka import TopicPartition
from aiokafka.consumer.fetcher import READ_COMMITTED

from connectors.batches.record_batch import build_batch, sealed
from connectors.log import NewRecord, plain_headers
from streams.topics import STATE, UNREADABLE
from streams.worker import batch_delivery
from tests.harness.kernels import random_fetch


def fetched(data, offset=0, aborted=(), topic=STATE):
    """Return aiokafka's records, and the offset of its next fetch."""
    records = batch_delivery._PartitionRecords(
        TopicPartition(topic, 0),
        batch_delivery._Records(data),
        aborted,
        offset,
        None,
        None,
        check_crcs=True,
        isolation_level=READ_COMMITTED,
    )
    return [*records], records.next_fetch_offset


def stored(offset, count, value=b"v"):
    return offset.to_bytes(8) + build_batch([NewRecord(None, value, (), 1)] * count)[8:]


def test_one_event_has_the_committed_records_from_the_position_on():
    for seed in range(200):
        dice = Random(seed)
        fetch = random_fetch(dice)
        start = dice.choice(fetch.offsets)

        events, next_offset = fetched(b"".join(fetch.batches), start, fetch.aborted)

        records = [r for event in events for part in event.value.portions() for r in part]
        assert records == [
            record._replace(headers=plain_headers(record.headers))
            for record in fetch.committed
            if record.offset >= start
        ]
        assert [event.offset for event in events] in ([start], [])
        assert next_offset >= max([start, *(record.offset + 1 for record in records)])


@pytest.mark.parametrize(
    ("value", "sizes"),
    [(b"v", [256, 256, 83]), (bytes(1_000), [256, 256, 83]), (bytes(200_000), [1] * 5)],
    ids=["small", "usual", "large"],
)
def test_portions_are_bounded_in_records_and_bytes(value, sizes):
    (event,), _ = fetched(stored(0, sum(sizes) + 5, value), offset=5)

    assert [len(portion) for portion in event.value.portions()] == sizes
    assert event.value.record_count == sum(sizes)


def test_a_damaged_batch_becomes_a_stand_in_behind_the_good_records():
    (event,), next_offset = fetched(stored(0, 2) + stored(2, 2)[:-1] + b"\xff" + stored(4, 2))

    records = [record for portion in event.value.portions() for record in portion]
    assert [(r.offset, r.headers) for r in records] == [(0, ()), (1, ()), (2, UNREADABLE)]
    assert next_offset == 3


def test_undecodable_records_with_a_right_checksum_become_a_stand_in():
    (event,), _ = fetched(stored(0, 2) + sealed(stored(2, 2)[:-3]))

    assert [[(r.offset, r.headers) for r in part] for part in event.value.portions()] == [
        [(3, UNREADABLE)]
    ]


def test_other_topics_come_record_by_record():
    events, _ = fetched(stored(0, 3), topic="dwcp.bandwidth")

    assert [(event.offset, event.value) for event in events] == [(0, b"v"), (1, b"v"), (2, b"v")]
