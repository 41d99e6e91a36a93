"""Joining, splitting and checking batches never changes, loses or reorders a record."""

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from connectors.batches.batch_queue import BatchQueue
from connectors.batches.opening import opened
from connectors.batches.record_batch import (
    HEADER_BYTES,
    ZSTD,
    expanded,
    pieces,
    read_header,
    read_records,
    readdressed_parts,
    rebuilt,
    scan_fetch,
    sealed,
)
from connectors.errors import CorruptBatchError, UnreadableBatchError
from connectors.log import FetchedBatches, LogRecord
from streams.mirror.protocol.units import Range, UnitReader, UnitWriter

TP = ("orders", 0)
PAYLOADS = st.none() | st.binary(max_size=40)
RECORDS = st.tuples(
    st.integers(1, 3),  # offsets have gaps
    st.just(-1) | st.integers(0, 2**62),
    PAYLOADS,
    PAYLOADS,
    st.lists(st.tuples(st.text("aé", max_size=2), PAYLOADS), max_size=2).map(tuple),
)
BATCHES = st.lists(
    st.tuples(st.integers(0, 4), st.lists(RECORDS, min_size=1, max_size=5)), max_size=8
)


def single(offset, codec=0):
    return rebuilt([LogRecord(offset, 1, b"k", b"amount=1000 " * 3, ())], offset + 1, codec, 7)


@given(BATCHES, st.integers(400, 3_000), st.sampled_from(["accepts", "refuses", "names the index"]))
def test_all_records_before_a_refused_one_are_written_unchanged(shapes, limit, broker):
    source, batches, offset = [], [], 0
    for codec, rows in shapes:
        records = [LogRecord(offset := offset + step, *rest) for step, *rest in rows]
        batches.append(rebuilt(records, offset + 1, codec))
        source += records
    queue, target = BatchQueue(TP, batches, limit), []

    while queue.has_more:
        offer = queue.offer()
        assert len(offer) <= limit
        records = read_records(b"".join(readdressed_parts(offer, 1, 1, 0)))
        keys = [record.key for record in records]
        if None in keys and broker != "accepts":
            queue.refuse("no key", None if broker == "refuses" else keys.index(None))
        else:
            queue.accept(len(target))
            target += records

    written = queue.result(None)
    keyless = [record.offset for record in source if record.key is None and broker != "accepts"]
    assert (
        written.resume_offset
        == (written.refused and written.refused.offset)
        == min(keyless, default=None)
    )
    assert [r for batch in (*written.batches, *written.rest) for r in read_records(batch)] == source
    assert [r[1:] for r in target] == [r[1:] for r in source[: len(target)]]
    assert [source[at].offset for at in written.offsets] == [
        read_header(b).base_offset for b in written.batches
    ]


def test_a_thousand_one_record_batches_take_one_request():
    queue = BatchQueue(TP, (single(2 * n, codec=n % 2) for n in range(1_000)), 1 << 20)
    assert read_header(queue.offer()).record_count == 1_000


@pytest.mark.parametrize("codec", range(5))
def test_any_flipped_bit_under_the_checksum_stops_reading_at_its_batch(codec):
    before, victim, after = (single(offset, codec) for offset in (5, 6, 7))
    for bit in range(17 * 8, len(victim) * 8):
        damaged = bytearray(victim)
        damaged[bit // 8] ^= 1 << bit % 8
        scan = scan_fetch(before + damaged + after, 5, ())
        assert scan[:3] == ([before], 6, 7)
        assert (scan.error.offset, scan.error.next_offset) == (6, 7)


def test_an_offset_that_goes_back_is_corrupt():
    assert isinstance(scan_fetch(single(5) + single(2), 5, ()).error, CorruptBatchError)


def test_joining_gives_no_damaged_batch_a_valid_checksum():
    with pytest.raises(CorruptBatchError):
        BatchQueue(TP, [single(0), single(1).replace(b"1000", b"9000")], 1 << 20).offer()


@pytest.mark.parametrize("codec", range(1, 5))
def test_a_batch_is_decompressed_up_to_a_limit_and_no_further(codec):
    records = [LogRecord(0, 1, None, bytes(300_000), ())]
    plain, batch = rebuilt(records, 1)[HEADER_BYTES:], rebuilt(records, 1, codec)
    assert expanded(batch, len(plain))[HEADER_BYTES:] == plain
    with pytest.raises(UnreadableBatchError):
        expanded(batch, len(plain) - 1)


def test_a_batch_that_cannot_be_decoded_names_its_partition_after_the_earlier_records():
    undecodable = sealed(single(1, ZSTD)[:HEADER_BYTES] + b"no zstd frame")
    portions = opened([FetchedBatches(*TP, 0, 3, 3, [single(0), undecodable, single(2)])])

    (part,) = next(portions)
    assert (part.to_offset, [record.offset for record in part.records]) == (1, [0])
    with pytest.raises(CorruptBatchError, match=r"orders/0: .* offsets 1 to 1"):
        next(portions)


def test_a_batch_that_expands_to_gigabytes_travels_unopened():
    header = rebuilt([LogRecord(n, 1, None, bytes(99), ()) for n in (0, 1)], 2, ZSTD)[:HEADER_BYTES]
    huge = sealed(header + zstandard.compress(bytes(1 << 24)) * 200)
    part = Range(*TP, 1, 0, 2, [huge])

    assert UnitReader().open(UnitWriter(has_window=True).write([part])).finish() == [part]
    assert BatchQueue(TP, [huge, single(2)], 1 << 20).offer() == huge
    assert [*pieces(huge, 100)] == [huge]
    assert isinstance(scan_fetch(huge, 1, ()).error, UnreadableBatchError)
