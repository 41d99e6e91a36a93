"""Claims among open transactions, and in logs that compaction has thinned."""

import struct

import pytest
from aiokafka.record.util import calc_crc32c

from connectors.batches.record_batch import HEADER_BYTES, build_batch
from connectors.kafka.producer import claims
from connectors.log import NewRecord, claim_record
from schemas.errors import LogUnavailableError

OWN, OTHER = 1, 2
ABORT, COMMIT = b"\0\0\0\0", b"\0\0\0\1"
POSITION = [NewRecord(b"position", b"")]


def batch(offset, key, producer_id=OTHER, *, is_emptied=False):
    data = bytearray(build_batch([NewRecord(key, b"", (), 1)], 0))
    if is_emptied:
        del data[HEADER_BYTES:]
        struct.pack_into(">i", data, HEADER_BYTES - 4, 0)
    struct.pack_into(">qi", data, 0, offset, len(data) - 12)
    struct.pack_into(">h", data, 21, 0x30 if key in (ABORT, COMMIT) else 0x10)
    struct.pack_into(">q", data, 43, producer_id)
    struct.pack_into(">I", data, 17, calc_crc32c(bytes(data[21:])))
    return bytes(data)


@pytest.fixture
def claim():
    return claims.Claim(("slot", 0), claim_record(b"claim", b"1"), 10)


@pytest.mark.parametrize(
    ("later", "is_fenced"),
    [
        (batch(20, ABORT), False),
        (batch(20, COMMIT) + batch(21, ABORT), True),
        (batch(20, ABORT, producer_id=3), True),
        (batch(20, COMMIT, is_emptied=True) + batch(21, ABORT), True),
    ],
    ids=["aborted", "committed", "still open", "marker compacted"],
)
def test_an_open_transaction_fences_until_it_is_aborted(claim, later, is_fenced):
    claim.note_fetch(batch(10, b"position"), 11, OWN)
    assert claim.forbids(POSITION)
    assert not claim.forbids([NewRecord(b"another position", b"")])

    claim.note_fetch(later, 30, OWN)
    assert claim.forbids(POSITION) == is_fenced


def test_only_records_of_others_between_the_claim_and_ours_count(claim):
    data = batch(9, b"position") + batch(15, b"position", OWN) + batch(16, b"claim")
    claim.note_fetch(data, 16, OWN)
    assert (claim.forbids(POSITION), claim.checked_to) == (False, 16)

    claim.note_fetch(data, 17, OWN)
    assert claim.forbids([])


def test_too_many_keys_end_the_writer_without_a_fence(claim, monkeypatch):
    monkeypatch.setattr(claims, "FOREIGN_KEYS_MAX", 2)
    claim.note_fetch(b"".join(batch(10 + n, b"%d" % (n % 2)) for n in range(9)), 30, OWN)
    with pytest.raises(LogUnavailableError, match="over 2 keys to slot/0"):
        claim.note_fetch(batch(20, b"third"), 30, OWN)
