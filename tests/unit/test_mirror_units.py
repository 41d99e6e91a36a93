"""Units of copied topics: whatever encoding the sender chooses, the same batches come out."""

import json
import random

import pytest

from connectors.batches.record_batch import (
    HEADER_BYTES,
    build_batch,
    compressed,
    expanded,
    read_header,
    read_records,
    rebuilt,
)
from connectors.log import LogRecord
from streams.mirror.protocol.units import Range, UnitReader, UnitWriter, raw_unit

ZSTD = 4


def unit_of(*values: bytes) -> list[Range]:
    records = [LogRecord(n, 0, None, value, ()) for n, value in enumerate(values)]
    return [Range("orders", 0, 1, 0, len(values), [build_batch(records, ZSTD)])]


def records_of(ranges: list[Range]) -> list[LogRecord]:
    return [record for one in ranges for batch in one.batches for record in read_records(batch)]


def test_what_does_not_shrink_goes_around_the_window_until_it_does_again() -> None:
    dice, writer, reader = random.Random(1), UnitWriter(has_window=True), UnitReader()

    def send(ranges: list[Range]) -> int:
        unit = writer.write(ranges)
        assert records_of(reader.open(unit).finish()) == records_of(ranges)
        return len(unit)

    for _ in range(20):
        noise = unit_of(dice.randbytes(50_000))
        size = send(noise)
    assert size < noise[0].size_bytes + 50  # as it was, with its names
    documents = [
        unit_of(
            *(json.dumps({"name": f"vm-{n}", "load": dice.random()}).encode() for n in range(9))
        )
        for _ in range(80)
    ]
    sizes = [send(one) for one in documents]
    assert sizes[-1] < documents[-1][0].size_bytes / 1.5


def test_batches_of_zeros_are_not_opened_all_at_once() -> None:
    ranges = unit_of(bytes(1_000_000)) * 40

    assert UnitWriter(has_window=True).write(ranges) == raw_unit(ranges, frozenset())


def batch_of(offsets, codec=ZSTD, epoch=1, time_ms=5):
    records = [LogRecord(n, time_ms, b"k", b"value" * 9, (("h", b"%d" % n),)) for n in offsets]
    return rebuilt(records, offsets[-1] + 1, codec, epoch)


def through_window(batches):
    unit = UnitWriter(has_window=True).write([Range("orders", 0, 1, 0, 999, batches)])
    return UnitReader().open(unit).finish()[0].batches


@pytest.mark.parametrize(
    ("second", "count"),
    [
        (batch_of([2, 3], time_ms=1), 1),
        (batch_of([3, 4]), 2),  # after a transaction marker
        (batch_of([2, 4]), 2),  # compacted
        (batch_of([2, 3], epoch=2), 2),
        (batch_of([2, 3], codec=1), 2),
        (batch_of([2, 3], time_ms=-(1 << 63) + 1), 2),
        (batch_of(range(2, 5_000)), 2),
    ],
    ids=["next", "marker", "gap", "epoch", "codec", "time", "large"],
)
def test_only_small_batches_that_continue_each_other_are_joined(second, count):
    sent = [batch_of([0, 1]), second]

    received = through_window(sent)

    assert len(received) == count
    assert [r for b in received for r in read_records(b)] == [
        r for b in sent for r in read_records(b)
    ]
    assert read_header(received[-1]).leader_epoch == read_header(second).leader_epoch


def test_a_malformed_batch_is_joined_with_no_other():
    malformed = compressed(expanded(batch_of([2, 3]))[:HEADER_BYTES] + b"\xff" * 50)
    sent = [batch_of([0, 1]), malformed]

    assert through_window(sent) == sent
