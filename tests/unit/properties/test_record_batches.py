"""The record-batch parser returns exactly the records that were written, or a `LogError`."""

import random
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from connectors.batches import record_batch as batches
from connectors.kernel.reference import parse_records
from connectors.log import LogRecord
from schemas.errors import LogError

CODECS = range(5)
PAYLOADS = st.none() | st.binary(max_size=8).map(lambda data: data * 20)
HEADERS = st.lists(st.tuples(st.text(max_size=3), PAYLOADS), max_size=2).map(tuple)
CHECKED_FROM = 16  # the magic byte and the CRC; nothing covers base offset and leader epoch


@st.composite
def fetches(draw):
    """Batches as aiokafka writes them, with the gaps of compaction, and their records."""
    offset, written = draw(st.integers(0, 2**40)), []
    for _ in range(draw(st.integers(1, 3))):
        deltas = sorted({0} | draw(st.sets(st.integers(1, 5))))
        content = st.tuples(st.integers(0, 2**41), PAYLOADS, PAYLOADS, HEADERS)
        records = [LogRecord(offset + delta, *draw(content)) for delta in deltas]
        batch = batches.build_batch(records, draw(st.sampled_from(CODECS)), deltas)
        written.append((struct.pack(">q", offset) + batch[8:], records))
        offset = records[-1].offset + 1
    return written


def records_of(parsed):
    return [record for batch in parsed for record in batches.read_records(batch)]


@given(fetches(), st.data())
def test_a_fetch_cut_anywhere_gives_its_whole_batches_from_the_wanted_offset(written, data):
    *whole, (last, last_records) = written
    records = [record for _, held in whole for record in held]
    cut = last[: data.draw(st.integers(0, len(last) - 1))]
    wanted = data.draw(st.sampled_from([*records, last_records[0]])).offset

    scan = batches.scan_fetch(b"".join(batch for batch, _ in whole) + cut, wanted, [])

    assert (scan.error, scan.next_offset) == (None, last_records[0].offset)
    assert records_of(scan.batches) == [record for record in records if record.offset >= wanted]


@given(fetches(), st.data())
def test_a_flipped_bit_stops_the_scan_before_its_batch(written, data):
    index = data.draw(st.integers(0, len(written) - 1))
    parts = [bytearray(batch) for batch, _ in written]
    at = data.draw(st.integers(CHECKED_FROM, len(parts[index]) - 1))
    parts[index][at] ^= 1 << data.draw(st.integers(0, 7))

    scan = batches.scan_fetch(b"".join(parts), 0, [])

    assert isinstance(scan.error, LogError)
    assert records_of(scan.batches) == [record for _, held in written[:index] for record in held]


@given(fetches(), st.integers(1, 400), st.booleans())
def test_recompressing_splitting_and_readdressing_keep_the_records(written, bytes_max, flag):
    batch, records = written[0]

    pieces = batches.pieces(batches.compressed(batches.expanded(batch)), bytes_max)
    sent = [b"".join(batches.readdressed_parts(p, 7, 1, 0, is_transactional=flag)) for p in pieces]

    assert {bool(batches.read_header(p).attributes & batches.TRANSACTIONAL) for p in sent} == {flag}
    assert [batches.sealed(piece) for piece in sent] == sent
    assert [record[1:] for record in records_of(sent)] == [record[1:] for record in records]


@pytest.mark.parametrize("codec", CODECS)
def test_malformed_records_under_a_valid_crc_are_an_error_of_the_scan(codec):
    records = [LogRecord(n, n, b"key", b"value" * 9, ()) for n in range(4)]
    intact, error_count = batches.build_batch(records, codec), 0
    for seed in range(400):
        rng, damaged = random.Random(seed), bytearray(intact)
        at = rng.randrange(21, len(damaged) - 2)
        damaged[at : at + 2] = rng.randbytes(2)

        scan = batches.scan_fetch(batches.sealed(bytes(damaged)), 1, [])

        error_count += scan.error is not None
        for batch in map(batches.expanded, scan.batches):
            header, plain = batches.read_header(batch), batch[batches.HEADER_BYTES :]
            assert len(parse_records(header, plain)) <= len(records)
    assert error_count > 0
