"""Messages of formats v0 and v1 give the records that aiokafka's own reader finds in them."""

import itertools
import random
import struct
import zlib

import cramjam
import pytest
from aiokafka.codec import gzip_encode, lz4_encode, snappy_encode
from aiokafka.record.legacy_records import LegacyRecordBatch, LegacyRecordBatchBuilder

from connectors.batches import old_formats, record_batch
from connectors.batches.compression import ENCODERS
from connectors.batches.record_batch import (
    first_batch_bytes,
    read_header,
    read_records,
    readdressed_parts,
    rebuilt,
    scan_fetch,
    sealed,
    split_batches,
)
from connectors.errors import CorruptBatchError, UnreadableBatchError
from connectors.kernel import reference
from connectors.kernel.layout import APPEND_TIME, CODEC_MASK, HEADER, TRANSACTIONAL
from connectors.log import LogRecord

GZIP, SNAPPY, LZ4 = 1, 2, 3
PACKERS = [
    (GZIP, gzip_encode),
    (SNAPPY, snappy_encode),
    (SNAPPY, lambda plain: snappy_encode(plain, xerial_compatible=False)),
    (LZ4, lz4_encode),
    (LZ4, lambda plain: bytes(cramjam.lz4.compress(plain))),  # with a checksum of the content
    (LZ4, lambda plain: bytes(ENCODERS[LZ4](memoryview(plain)))),  # as Java frames it
]
SEEDS = range(150)


def message(magic, record, attributes=0):
    builder = LegacyRecordBatchBuilder(magic, 0, 1 << 30)
    builder.append(record.offset, max(record.record_time_ms, 0), record.key, record.value)
    built = bytearray(builder.build())
    built[17] = attributes
    if magic:
        struct.pack_into(">q", built, 18, record.record_time_ms)
    return checksummed(built)


def checksummed(built):
    return bytes(built[:12]) + zlib.crc32(built[16:]).to_bytes(4) + bytes(built[16:])


def wrapper(magic, records, packer=PACKERS[0], append_time_ms=None, base_offset=None):
    """As a broker stores it: it has the last offset, and in v1 the inner ones are relative."""
    base = (records[0].offset if base_offset is None else base_offset) if magic else 0
    codec, pack = packer
    inner = b"".join(message(magic, r._replace(offset=r.offset - base)) for r in records)
    packed = bytes(pack(inner))
    if codec == LZ4 and not magic:
        at = 14 if packed[4] & 0x08 else 6
        packed = packed[:at] + bytes([packed[at] ^ 0x98]) + packed[at + 1 :]  # Java's 82 was 1a
    outer = LogRecord(records[-1].offset, append_time_ms or 0, None, packed, ())
    return message(magic, outer, codec | (APPEND_TIME if append_time_ms else 0))


def plain_records(offsets, value=b"value"):
    return [LogRecord(offset, 1_000 + offset, b"key", value, ()) for offset in offsets]


def read_by_aiokafka(entry):
    return [
        LogRecord(r.offset, -1 if r.timestamp is None else r.timestamp, r.key, r.value, ())
        for r in LegacyRecordBatch(entry, entry[16])
    ]


def random_log(rng):
    """Return each entry's bytes, and the records that a consumer gets of it."""
    offset, log = rng.choice([0, 1, rng.randrange(1 << 40)]), []
    for _ in range(rng.randint(1, 8)):
        magic, packer = rng.choice([0, 0, 1, 1, 1, 2]), rng.choice([None] * 4 + PACKERS)
        base_offset, records = offset, []
        for _ in range(rng.randint(1, 6) if packer else 1):
            offset += rng.choice([0, 0, 0, 1, 300])  # compaction
            time_ms = rng.choice([-1, 0, rng.randrange(1 << 41)]) if magic else -1
            key, value = (rng.choice([None, b"", rng.randbytes(9), b"ab" * 40_000]) for _ in "kv")
            records.append(LogRecord(offset, time_ms, key, value, ()))
            offset += 1
        if magic == 2:
            log.append((rebuilt(records, offset, packer[0] if packer else 0, 7), records))
            continue
        append_time_ms = rng.choice([None, 1_234]) if magic else None
        if packer:
            entry = wrapper(magic, records, packer, append_time_ms, base_offset)
            records = [r._replace(record_time_ms=append_time_ms or r[1]) for r in records]
        else:
            entry = message(magic, records[0], APPEND_TIME if append_time_ms else 0)
        if magic or entry[17] != LZ4:  # which aiokafka refuses
            assert read_by_aiokafka(entry) == records
        log.append((entry, records))
    return log


def records_of(batches):
    return [record for batch in batches for record in read_records(batch)]


def follow(log, offset, tail=b""):
    """Fetch as a reader does: a broker begins with the entry that holds the offset."""
    scans = []
    while True:
        rest = b"".join(entry for entry, held in log if held[-1].offset >= offset) + tail
        scans.append(scan := scan_fetch(rest, offset, ()))
        if scan.error or scan.next_offset == offset:
            return [batch for one in scans for batch in one.batches], scan
        offset = scan.next_offset


@pytest.mark.parametrize("seed", SEEDS)
def test_mixed_formats_cut_anywhere_give_their_records_from_the_wanted_offset(seed, monkeypatch):
    rng = random.Random(seed)
    *whole, (last, last_records) = log = random_log(rng)
    records = [record for _, held in whole for record in held]
    wanted = rng.choice([*records, last_records[0]]).offset
    cut = last[: rng.choice([rng.randrange(len(last)), rng.randrange(26), len(last) - 1])]

    batches, scan = follow(whole, wanted, cut)

    assert scan.error is None
    assert records_of(batches) == [record for record in records if record.offset >= wanted]
    sent = [b"".join(readdressed_parts(batch, 7, 1, 0)) for batch in batches]
    assert [sealed(batch) for batch in sent] == sent
    assert not any(read_header(batch).attributes & APPEND_TIME for batch in sent)
    assert first_batch_bytes(cut) == (len(last) if len(cut) >= 12 else 0)
    everything = follow(log, wanted)
    monkeypatch.setattr(record_batch, "kernel", reference)
    assert follow(log, wanted) == everything


@pytest.mark.parametrize("seed", SEEDS)
def test_a_flipped_bit_stops_before_its_message_and_names_the_offset_behind_it(seed):
    rng = random.Random(seed)
    log = [entry for entry in random_log(rng) if entry[0][16] != 2]
    log = log or [(message(1, record), [record]) for record in plain_records([3])]
    index = rng.randrange(len(log))
    damaged, held = bytearray(log[index][0]), log[index][1]
    damaged[rng.choice([12, 17, rng.randrange(17, len(damaged))])] ^= 1 << rng.randrange(8)
    log[index] = (bytes(damaged), held)

    batches, scan = follow(log, 0)

    assert records_of(batches) == [record for _, before in log[:index] for record in before]
    assert isinstance(scan.error, CorruptBatchError)
    assert (scan.error.offset, scan.error.next_offset) == (scan.next_offset, held[-1].offset + 1)
    batches, scan = follow(log, scan.error.next_offset)
    assert records_of(batches) == [record for _, after in log[index + 1 :] for record in after]


@pytest.mark.parametrize("magic", [0, 1])
def test_malformed_messages_under_a_valid_crc_are_corrupt_or_give_valid_batches(magic):
    inner = b"".join(message(magic, record) for record in plain_records(range(3)))
    causes = set()
    for seed in range(1_500):
        rng, parts = random.Random(seed), bytearray(inner)
        at, size = rng.randrange(len(parts)), len(inner) // 3
        parts[at] = rng.choice([0, 1, 0x7F, 0x80, 0xFF])
        parts = b"".join(checksummed(parts[n : n + size]) for n in range(0, len(parts), size))
        outer = LogRecord(2, 0, None, gzip_encode(parts[: rng.choice([None, None, at])]), ())
        for data in (parts, message(magic, outer, GZIP)):
            scan = scan_fetch(data, 0, ())
            offsets = [record.offset for record in records_of(scan.batches)]
            assert offsets == sorted(set(offsets))
            if scan.error:
                assert scan.next_offset <= scan.error.offset < scan.error.next_offset
                causes.add(str(scan.error).partition("corrupt: ")[2])
    assert len(causes) >= 4


@pytest.mark.parametrize(("magic", "codec"), [(0, GZIP), (0, SNAPPY), (1, GZIP), (1, LZ4)])
def test_a_wrapper_of_aiokafka_keeps_its_codec_and_has_no_leader_epoch(magic, codec):
    builder = LegacyRecordBatchBuilder(magic, codec, 1 << 20)
    for number in range(50):
        builder.append(number if magic else 100 + number, 5 + number, None, b"value" * 20)
    stored = struct.pack(">q", 149) + builder.build()[8:]

    scan = scan_fetch(stored, 120, (), is_for_producing=False)

    (header,) = map(read_header, scan.batches)
    assert (header.attributes & CODEC_MASK, header.leader_epoch) == (codec, -1)
    assert (scan.next_offset, scan.leader_epoch) == (150, None)
    assert records_of(scan.batches) == read_by_aiokafka(stored)


def test_only_messages_without_a_gap_share_a_batch_so_that_offsets_translate_exactly():
    data = b"".join(message(1, record) for record in plain_records([0, 1, 2, 9, 10, 1 << 40]))
    headers = map(read_header, scan_fetch(data, 0, ()).batches)
    assert [(h.base_offset, h.record_count) for h in headers] == [(0, 3), (9, 2), (1 << 40, 1)]


def test_an_aborted_transaction_is_dropped_on_both_sides_of_old_messages():
    def aborted(offset):
        batch = rebuilt(plain_records([offset]), offset + 1)
        header = read_header(batch)._replace(attributes=TRANSACTIONAL, producer_id=5)
        return sealed(HEADER.pack(*header) + batch[HEADER.size :])

    old = plain_records([1, 2])
    data = aborted(0) + b"".join(message(1, record) for record in old) + aborted(3)

    scan = scan_fetch(data, 0, [(5, 0)])

    assert (records_of(scan.batches), scan.next_offset, scan.error) == (old, 4, None)
    assert [header.base_offset for header, _ in split_batches(data)] == [0, 3]


def test_a_wrapper_that_expands_beyond_the_limit_can_be_skipped(monkeypatch):
    monkeypatch.setattr(record_batch, "EXPANDED_BYTES_MAX", 10_000)
    large = wrapper(1, plain_records([1, 2], bytes(5_000)))

    scan = scan_fetch(message(1, *plain_records([0])) + large, 0, ())

    assert isinstance(scan.error, UnreadableBatchError)
    assert (scan.next_offset, scan.error.next_offset) == (1, 3)


@pytest.mark.parametrize(("count", "size"), [(1, 3 << 20), (old_formats.MESSAGES_MAX // 3 + 1, 0)])
def test_one_scan_converts_a_bounded_part_and_the_next_ones_the_rest(count, size):
    held = [plain_records(range(n * count, (n + 1) * count), bytes(size)) for n in range(5)]
    log = [(wrapper(1, records, PACKERS[3]), records) for records in held]

    assert scan_fetch(b"".join(entry for entry, _ in log), 0, ()).next_offset == 3 * count
    assert records_of(follow(log, 0)[0]) == [*itertools.chain(*held)]


@pytest.mark.parametrize("magic", [0, 9])
def test_a_page_of_zeros_or_an_unknown_format_is_corrupt(magic):
    error = scan_fetch(bytes(16) + bytes([magic]) + bytes(83), 40, ()).error
    assert isinstance(error, CorruptBatchError)
    assert (error.offset, error.next_offset) == (40, 41)
