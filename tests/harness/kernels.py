"""Random fetches, what a committed reader gets of them, and a comparison of two kernels."""

import ctypes
import os
import shutil
import sysconfig
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest

from connectors.batches.decompression import decompress
from connectors.batches.record_batch import build_batch, compressed, expanded, read_records
from connectors.errors import UnreadableBatchError
from connectors.kafka.producer.batches import batch_bytes
from connectors.kernel import reference
from connectors.kernel.layout import (
    APPEND_TIME,
    CODEC_MASK,
    CONTROL,
    DELETE_HORIZON,
    HEADER,
    HEADER_BYTES,
    TRANSACTIONAL,
    Offsets,
    unpack_header,
)
from connectors.log import LogRecord, NewRecord, RecordRange, plain_headers
from streams.state.records import replication
from tests.harness import event_kernel

HAS_COMPILER = bool(shutil.which((os.environ.get("CC") or "cc").split()[0])) and (
    Path(sysconfig.get_path("include"), "Python.h").exists()
)
needs_compiler = pytest.mark.skipif(not HAS_COMPILER, reason="no C compiler, or no Python.h")

NOW_MS = 1_800_000_000_000
EXTREMES = (0, 1, -1, 2**31 - 1, -(2**31), 2**62 - 1, 2**62, -(2**62), 2**63 - 1, -(2**63))


class Fetch(NamedTuple):
    """`committed` has the records of the batches that are neither aborted nor markers."""

    batches: list[bytes]
    aborted: list[tuple[int, int]]
    committed: list[LogRecord]
    offsets: range


def random_fetch(dice):
    """Plain, compacted and transactional batches of several producers, as a broker stores them."""
    first = offset = dice.choice((0, 5, 2**40))
    batches, aborted, committed, epoch = [], [], [], dice.choice((-1, 3))
    codecs = dice.choice(([0], [0], [0, dice.randint(1, 4)], range(5)))
    oddness, will_abort = dice.choice((0, 0.1, 0.4)), {}
    for _ in range(dice.randint(1, 12)):
        epoch += dice.random() < oddness / 2
        producer = dice.randint(1, 3) if dice.random() < 2 * oddness else -1
        flags = sum(flag for flag in (APPEND_TIME, DELETE_HORIZON) if dice.random() < oddness / 2)
        if producer in will_abort and dice.random() < 0.5:
            flags = CONTROL
        if producer > 0 and producer not in will_abort:
            will_abort[producer] = dice.random() < 0.5
            aborted += [(producer, offset)] * will_abort[producer]
        step = 3 if dice.random() < oddness else 1
        deltas = range(dice.randrange(step), step * dice.choice((1, 1, 2, 5, 70)), step)
        records = [_record(dice, offset + delta, oddness) for delta in deltas]
        plain = build_batch(records, 0, deltas)
        header = unpack_header(plain)._replace(
            base_offset=offset,
            leader_epoch=epoch,
            attributes=dice.choice(codecs) | flags | TRANSACTIONAL * (producer > 0),
            last_offset_delta=deltas[-1] + dice.randrange(step),
            producer_id=producer,
        )
        batches.append(_stored(HEADER.pack(*header) + plain[HEADER_BYTES:]))
        if flags & APPEND_TIME:
            records = [record._replace(record_time_ms=header.last_time_ms) for record in records]
        if flags & CONTROL:
            del will_abort[producer]
        elif not will_abort.get(producer):
            committed += records
        offset = header.next_offset
    return Fetch(batches, aborted, committed, range(first, offset))


def _record(dice, offset, oddness):
    time_ms = NOW_MS + dice.randint(-99_999, 99_999)
    if dice.random() < oddness / 8:
        time_ms = dice.choice((0, 2**62 - 1, 2**62, 2**63 - 1))
    value = dice.choice((None, b"", b"amount=1000 " * dice.randrange(12), dice.randbytes(55)))
    headers = dice.choice(((), (("trace", None), ("é", b"1"))))
    return LogRecord(offset, time_ms, dice.choice((None, b"key")), value, headers)


def _stored(plain):
    has_encoder = unpack_header(plain).attributes & 7 <= 4
    batch = compressed(plain) if has_encoder else plain
    return reference.seal(batch[:HEADER_BYTES], batch[HEADER_BYTES:])


def damaged(dice, batch):
    """Mostly under a valid checksum and compression, so that the damage reaches the parser."""
    is_hidden = dice.random() < 0.7
    data = bytearray(expanded(batch) if is_hidden else batch)
    at = dice.randrange(HEADER_BYTES, len(data))
    match dice.randrange(6):
        case 0:
            data[dice.randrange(17 * is_hidden, len(data))] ^= 1 << dice.randrange(8)
        case 1:
            start, size = dice.choice(((0, 8), (8, 4), (23, 4), (27, 8), (35, 8), (57, 4)))
            data[start : start + size] = (dice.choice(EXTREMES) % 256**size).to_bytes(size)
        case 2:
            del data[at:]
        case 3:
            at = min(at, HEADER_BYTES + dice.randrange(8))  # among the first record's varints
            data[at : at + dice.randrange(2)] = b"\xff" * dice.randint(1, 11)
        case 4:
            data += dice.randbytes(dice.randint(1, 9))
        case 5:
            data[at] = dice.randrange(256)
    return _stored(bytes(data)) if is_hidden else bytes(data)


def assert_same_results(compiled, dice):
    """Give both kernels one random fetch, perhaps damaged; returns the kinds of their results."""
    fetch, share = random_fetch(dice), dice.choice((0, 0.1, 0.5))
    batches = [damaged(dice, batch) if dice.random() < share else batch for batch in fetch.batches]
    data = b"".join(batches)
    data = _exact(data[: dice.choice((len(data), dice.randint(0, len(data))))])
    small_bytes = tuple(dice.choice((200, 9_999, 9_999)) for _ in range(5))
    limits = (small_bytes, dice.choice((0, dice.randrange(3_000), 1 << 20, 1 << 20)))
    calls = [
        ("crc32c", data[dice.randrange(9) :]),
        ("crc_of_difference", dice.randbytes(40), dice.getrandbits(dice.randrange(28))),
        ("seal", data[:HEADER_BYTES], data[HEADER_BYTES:]),
        ("scan", data, dice.choice(fetch.offsets), tuple(fetch.aborted)),
        ("join", [data], _expand, *limits, Offsets.KEPT),
        ("join", [*map(_exact, batches)], _expand, *limits, Offsets.RENUMBERED),
    ]
    for batch in batches:
        wanted = (
            dice.randrange(3),
            dice.choice((1, 4, 2**62)),
            dice.choice((0, *fetch.offsets[:9])),
        )
        calls.append(("cut", _exact(_opened(batch)), *wanted, dice.choice([*Offsets])))
        _assert_unpacks_as_aiokafka(compiled, _opened(batch))
    _assert_packs_as_aiokafka(compiled, dice)
    _assert_ranges_as_fastavro(compiled, dice)
    kinds = set()
    for name, *arguments in calls:
        expected = _outcome(getattr(reference, name), arguments)
        assert _outcome(getattr(compiled, name), arguments) == expected, name
        is_empty = expected in (b"", (b"", 0, 0))
        kinds.add((name, expected if isinstance(expected, str) else "empty" if is_empty else "ok"))
    return kinds


def _assert_unpacks_as_aiokafka(compiled, plain):
    records = compiled.unpack(_exact(plain), LogRecord)
    if records is not None:
        header = unpack_header(plain)
        header = header._replace(attributes=header.attributes & ~CODEC_MASK)
        expected = read_records(HEADER.pack(*header) + plain[HEADER_BYTES:])
        assert records == [r._replace(headers=plain_headers(r.headers)) for r in expected]
        assert {*map(type, records)} <= {LogRecord}
        assert compiled.content_sizes(tuple(records)) == [record.size_bytes for record in records]


def _assert_packs_as_aiokafka(compiled, dice):
    def content():
        return dice.choice((None, dice.randbytes(dice.choice((0, 1, 63, 64, 300, 9_000)))))

    def header():
        return dice.choice(("", "a", "b", "é" * 40)), dice.choice((b"1", b"2", content()))

    records = tuple(
        NewRecord(
            content(),
            content(),
            tuple(header() for _ in range(dice.choice((0, 1, 2, 2, 10)))),
            dice.choice((None, 0, 5, 1 << 41, 1 << 61)),
        )
        for _ in range(dice.choice((1, 2, 70)))
    )
    timed = [r._replace(record_time_ms=7) if r.record_time_ms is None else r for r in records]
    batch = compiled.pack(records, 7)
    assert batch == build_batch(timed)
    assert compiled.batch_sizes(records) == [*map(batch_bytes, records)]
    assert len(compiled.unpack(batch, LogRecord)) == len(records)
    _assert_unpacks_as_aiokafka(compiled, batch)
    plain = tuple(record._replace(headers=plain_headers(record.headers)) for record in records)
    assert compiled.content_sizes(plain) == [record.size_bytes for record in plain]
    unusual = dice.choice(({"key": "a"}, {"headers": [("a", b"")]}, {"headers": ((b"a", b""),)}))
    assert compiled.pack((*records, records[0]._replace(**unusual)), 7) is None
    assert compiled.content_sizes((*records, records[0]._replace(**unusual))) is None
    assert (
        compiled.pack((records[0]._replace(record_time_ms=dice.choice((-1, 1 << 64))),), 7) is None
    )


def _assert_ranges_as_fastavro(compiled, dice):
    def number():
        return dice.choice(EXTREMES) if dice.random() < 0.03 else dice.randrange(-1, 200)

    def record():
        key, value = (dice.choice((None, b"", dice.randbytes(70))) for _ in range(2))
        pairs = [("a", b""), ("a", b"1"), ("é", b"1")]
        headers = tuple(dice.choices(pairs, k=dice.choice((0, 0, 1, 10))))
        return LogRecord(number(), number(), key, value, headers)

    ranges = [
        RecordRange(dice.randrange(9), number(), number(), [record() for _ in range(count)])
        for count in dice.choices((0, 1, 4), k=dice.randrange(3))
    ]
    raw = compiled.pack_ranges(tuple((*part[:-1], tuple(part.records)) for part in ranges))
    numbers = [n for part in ranges for n in (*part[:3], *(n for r in part.records for n in r[:2]))]
    is_usual = max(map(abs, numbers), default=0) < 1 << 40
    if raw is None:
        assert not is_usual
        return
    with patch.object(replication, "kernel", reference):
        assert raw == replication.encode_batch(ranges, 1 << 20)
        assert compiled.unpack_ranges(_exact(raw), LogRecord) == ranges or not is_usual
        for data in (raw, *(event_kernel.damaged(raw, dice) for _ in range(8))):
            if (unpacked := compiled.unpack_ranges(_exact(data), LogRecord)) is not None:
                assert unpacked == replication.decode_batch(data)


def _exact(data):
    """A sanitizer does not see a read of the zero that follows every `bytes`."""
    array = (ctypes.c_ubyte * len(data)).from_buffer_copy(data)
    return memoryview(array).cast("B") if data else b""


def _expand(codec_id, payload):
    return decompress(codec_id, payload, 8_000)


def _opened(batch):
    try:
        return expanded(batch, 1 << 20) if batch[16] == 2 else batch
    except UnreadableBatchError:
        return batch


def _outcome(function, arguments):
    try:
        return function(*arguments)
    except ValueError as error:
        return str(error)
