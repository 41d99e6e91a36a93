"""Compressed batches: what is compressed again fits, and what is opened is whole and bounded."""

import gzip
import json
import random
import zlib

import pytest
import zstandard

from connectors.batches.compression import GZIP, ZSTD
from connectors.batches.decompression import decompress
from connectors.batches.record_batch import (
    HEADER_BYTES,
    compressed,
    expanded,
    read_header,
    read_records,
    rebuilt,
    sealed,
    verified,
)
from connectors.batches.small_gzip import GzipJoiner
from connectors.log import LogRecord

STATES = ("created", "running", "paused", "stopped", "migrating")


def document(dice):
    disks = [{"id": dice.getrandbits(24), "state": dice.choice(STATES)} for _ in range(25)]
    return json.dumps({"disks": disks}).encode()


def batch_of(offsets, codec=GZIP, epoch=1):
    dice = random.Random(offsets[0])
    records = [LogRecord(n, 5 + n, b"k%d" % n, document(dice), (("h", b"1"),)) for n in offsets]
    return rebuilt(records, offsets[-1] + 1, codec, epoch)


def records_of(batches):
    return [record for batch in batches for record in read_records(verified(batch))]


@pytest.mark.parametrize("seed", range(10))
def test_a_single_record_gets_the_size_that_its_producer_gave_it(seed):
    dice = random.Random(seed)
    value = b"\n".join(
        b"%d\t:%s" % (dice.randrange(5), dice.choice(STATES).encode()) for _ in range(9_000)
    )
    plain = expanded(rebuilt([LogRecord(0, 1, None, value, ())], 1, GZIP))
    produced = plain[:HEADER_BYTES] + gzip.compress(plain[HEADER_BYTES:], 6)

    assert len(compressed(plain)) == len(produced)


def backlog(first, end):
    return [batch_of(range(offset, offset + 15)) for offset in range(first, end, 15)]


def test_the_level_rises_until_joined_batches_take_no_more_room():
    sent, joiner = backlog(0, 1_500), GzipJoiner()

    copies = [[*joiner.join(sent)] for _ in range(4)]

    assert len(copies[0]) > 50
    assert len(copies[-1]) == 2
    for copy in copies:
        assert records_of(copy) == records_of(sent)
        assert {read_header(batch).attributes for batch in copy} == {GZIP}
        assert sum(map(len, copy)) <= sum(map(len, sent))


def test_it_gives_up_where_no_level_does(monkeypatch):
    monkeypatch.setattr("connectors.batches.small_gzip.LEVELS", (1,))
    sent, joiner = backlog(0, 1_500), GzipJoiner()
    assert joiner.is_worthwhile(sent)

    assert [*joiner.join(sent)] == sent
    assert not joiner.is_worthwhile(sent)


@pytest.mark.parametrize(
    "second",
    [
        batch_of([3, 4]),
        batch_of([2, 4]),
        batch_of([2, 3], epoch=2),
        batch_of([2, 3], codec=0),
        batch_of([2, 3], codec=ZSTD),
        batch_of(range(2, 200)),
        sealed(batch_of([2, 3])[:-9]),
    ],
    ids=["marker", "gap", "epoch", "plain", "zstd", "large", "damaged"],
)
def test_other_batches_stay_as_they_are_and_in_their_place(second):
    first, later = batch_of([0, 1]), [batch_of([offset]) for offset in range(500, 510)]

    *unjoined, joined = GzipJoiner().join([first, second, *later])

    assert unjoined == [first, second]
    assert records_of([joined]) == records_of(later)


def test_all_members_of_a_stream_are_inflated():
    stream = gzip.compress(b"first") + gzip.compress(b"other")

    assert decompress(GZIP, stream, 100) == b"firstother"


@pytest.mark.parametrize("claimed_bytes", [10, 1_000, 1_000_000, 2**32 - 1])
def test_a_trailer_does_not_lift_the_limit(claimed_bytes):
    bomb = zlib.compress(bytes(1_000_000), wbits=31)[:-4] + claimed_bytes.to_bytes(4, "little")

    assert decompress(GZIP, bomb, 1_000) is None


@pytest.mark.parametrize("size", range(0, 30, 3))
def test_a_truncated_stream_gives_nothing(size):
    assert not decompress(GZIP, gzip.compress(b"some records" * 9)[:size], 1_000)


def test_zstd_frames_that_state_their_sizes_are_whole_and_bounded():
    first, second = zstandard.compress(b"a" * 100), zstandard.compress(b"b" * 50)
    assert decompress(ZSTD, memoryview(first), 100) == b"a" * 100
    assert decompress(ZSTD, memoryview(first), 99) is None
    assert decompress(ZSTD, first + second, 150) == b"a" * 100 + b"b" * 50
    assert decompress(ZSTD, first[:-1], 100) is None
    assert decompress(ZSTD, first + b"rest", 1_000) is None
    assert decompress(ZSTD, first, 100) == b"a" * 100
