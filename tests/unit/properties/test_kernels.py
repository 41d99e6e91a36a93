"""Both kernels give the same bytes, and aiokafka's decoder finds the source's records in them."""

import random

import pytest
from aiokafka.record.default_records import DefaultRecordBatch

from connectors.batches import record_batch
from connectors.batches.record_batch import (
    SMALL_BYTES,
    pieces,
    read_header,
    readdressed_parts,
    rebuilt,
    scan_fetch,
    sealed,
)
from connectors.errors import CorruptBatchError
from connectors.kernel import reference, selection
from connectors.kernel.layout import HEADER_BYTES, Offsets
from connectors.log import LogRecord
from schemas.kernels import library_of, source_of
from tests.harness.kernels import assert_same_results, needs_compiler, random_fetch


def compiled():
    """Raises if it was not built: `make setup` does that."""
    return selection.load(library_of(source_of(reference)))


@pytest.fixture(params=["python", pytest.param("compiled", marks=needs_compiler)])
def kernel(request, monkeypatch):
    chosen = reference if request.param == "python" else compiled()
    monkeypatch.setattr(record_batch, "kernel", chosen)
    return chosen


def decoded(*batches):
    records = []
    for batch in map(DefaultRecordBatch, batches):
        assert batch.validate_crc()
        records += [LogRecord(r.offset, r.timestamp, r.key, r.value, (*r.headers,)) for r in batch]
    return records


def batch_of(offsets, codec=0, epoch=1, value=b"amount=1000 " * 80, time_ms=5):
    records = [LogRecord(offset, time_ms, None, value, ()) for offset in offsets]
    return rebuilt(records, offsets[-1] + 1, codec, epoch)


@needs_compiler
def test_the_kernels_agree_on_valid_and_damaged_fetches():
    library = compiled()

    kinds = set().union(*(assert_same_results(library, random.Random(n)) for n in range(500)))

    assert kinds >= {
        *((name, kind) for name in ("cut", "join") for kind in ("ok", "empty")),
        ("cut", "a record's length or offset is impossible"),
        ("cut", "it holds more records than it counts"),
    }


@pytest.mark.usefixtures("kernel")
def test_what_is_produced_holds_the_committed_records():
    for dice in map(random.Random, range(150)):
        fetch = random_fetch(dice)
        start = dice.choice(fetch.offsets[:4])
        wanted = [record for record in fetch.committed if record.offset >= start]
        buffer = bytearray().join(fetch.batches)

        scan = scan_fetch(memoryview(buffer), start, reversed(fetch.aborted))
        buffer.clear()  # raises if a view of it is still held
        halves = [piece for batch in scan.batches for piece in pieces(batch, 900)]
        sent = [b"".join(readdressed_parts(piece, 7, 1, 0)) for piece in halves]

        assert (scan.error, scan.next_offset) == (None, fetch.offsets.stop)
        assert decoded(*scan.batches) == decoded(*halves) == wanted
        assert [record[1:] for record in decoded(*sent)] == [record[1:] for record in wanted]
        assert not any(read_header(batch).has_gaps for batch in sent)
        assert all(len(piece) <= 900 for piece in halves)


@pytest.mark.usefixtures("kernel")
@pytest.mark.parametrize(("codec", "count"), [(0, 1), (0, 16), (1, 1), (2, 16), (3, 16), (4, 16)])
def test_a_mebibyte_of_small_batches_becomes_two_that_kafka_takes(codec, count):
    source = [batch_of(range(at, at + count), codec) for at in range(0, 1_088, count)]

    batches = scan_fetch(b"".join(source), 0, ()).batches

    assert [read_header(batch).attributes for batch in batches] == [codec] * 2
    assert len(batches[0]) <= 1_000_000
    assert decoded(*batches) == decoded(*source)


@pytest.mark.usefixtures("kernel")
@pytest.mark.parametrize(
    "second",
    [
        batch_of([3]),
        batch_of([2, 4]),
        batch_of([2], epoch=2),
        batch_of([2], time_ms=1 << 62),
        batch_of([2], value=bytes(SMALL_BYTES[0])),
        batch_of([2], codec=1),
        batch_of([2], codec=4, value=bytes(300_000)),
        sealed(batch_of([2]) + b"\0"),
        sealed(batch_of([2], codec=3)[:-9]),
    ],
    ids=["marker", "gap", "epoch", "time", "large", "gzip", "expands", "records", "compression"],
)
def test_a_batch_that_may_not_be_joined_stays_as_it_is(second):
    first = batch_of([0, 1])

    assert scan_fetch(first + second, 0, ()).batches == [first, second]


@pytest.mark.usefixtures("kernel")
def test_a_joined_batch_has_at_most_the_size_that_is_asked_for():
    source = [batch_of([offset]) for offset in range(3)]
    data, pair = b"".join(source), batch_of([0, 1])

    assert scan_fetch(data, 0, (), joined_bytes=len(pair)).batches == [pair, source[2]]
    assert scan_fetch(data, 0, (), joined_bytes=len(pair) - 1).batches == source
    assert scan_fetch(data, 0, (), is_for_producing=False).batches == source


def test_only_the_compiled_kernel_joins_batches_of_many_records():
    data = batch_of(range(50), value=b"") + batch_of(range(50, 100), value=b"")

    count = len(scan_fetch(data, 0, ()).batches)

    assert count == {"compiled": 1, "python": 2}[selection.KERNEL_NAME]


@pytest.mark.usefixtures("kernel")
def test_a_scan_ends_before_a_batch_that_cannot_be_rebuilt():
    first, malformed = batch_of([0]), sealed(batch_of([1, 3], epoch=2) + b"\0")

    scan = scan_fetch(first + malformed + batch_of([4], epoch=2), 0, ())

    assert scan[:3] == ([first], 1, 1)
    assert (scan.error.offset, scan.error.next_offset) == (1, 4)


@pytest.mark.usefixtures("kernel")
def test_no_damaged_batch_gets_a_valid_checksum():
    whole, gapped = (batch_of(at).replace(b"1000", b"9000", 1) for at in ([0, 1], [0, 2]))

    assert not DefaultRecordBatch(b"".join(readdressed_parts(whole, 7, 1, 0))).validate_crc()
    with pytest.raises(CorruptBatchError):
        readdressed_parts(gapped, 7, 1, 0)
    with pytest.raises(CorruptBatchError):
        next(pieces(whole, 100))


@pytest.mark.parametrize("codec", range(1, 5))
@pytest.mark.parametrize("size", [1, 65_000, 200_000])
def test_records_that_do_not_shrink_come_back_from_every_codec(codec, size):
    value = random.Random(size).randbytes(size)

    batch = batch_of([0], codec, value=value)

    assert [record.value for record in decoded(batch)] == [value]
    assert record_batch.read_records(batch) == decoded(batch)


@needs_compiler
def test_a_buffer_that_changes_during_a_join_is_refused():
    first = bytearray(batch_of([0, 1], value=b""))

    def buffers():
        yield from (first, batch_of([2]))
        first[HEADER_BYTES + 2] = 0x7F  # 64 ms earlier: the differences to it take a byte more

    with pytest.raises(ValueError, match="changed"):
        compiled().join(buffers(), None, SMALL_BYTES, 1 << 20, Offsets.KEPT)
