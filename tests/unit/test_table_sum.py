"""The sum of a table depends neither on compaction nor on the memory that a region has."""

import random

import pytest

from connectors.log import LogRecord
from streams.mirror.inspection import table_sum
from streams.mirror.inspection.hashing import WHOLE, Hashing, Ignored
from streams.mirror.inspection.table_sum import TablePass, Terms


def summed(pairs, hashing=WHOLE):
    """Return the keys, the checksum, and the number of passes."""
    records = [LogRecord(offset, 0, *pair, ()) for offset, pair in enumerate(pairs)]
    table_pass, sums, passes = TablePass(Terms(hashing, -1)), [], 0
    while table_pass is not None:
        table_pass.add(records)
        assert sum(map(len, table_pass._buckets)) <= 2 * table_sum.ENTRIES_MAX
        sums += table_pass.sums()
        table_pass = table_pass.next_pass()
        passes += 1
    return sum(part.keys for part in sums), sum(part.checksum for part in sums), passes


@pytest.mark.parametrize("seed", range(3))
def test_a_table_that_does_not_fit_takes_more_passes(seed, monkeypatch):
    dice = random.Random(seed)
    log = [(dice.randrange(900).to_bytes(8), dice.choice([None, b"", b"a"])) for _ in range(2_000)]
    table = {key: value for key, value in dict(log).items() if value is not None}
    _, expected, _ = summed(table.items())
    monkeypatch.setattr(table_sum, "BUCKETS", 4)
    monkeypatch.setattr(table_sum, "ENTRIES_MAX", 200)

    keys, checksum, passes = summed(log)

    assert (keys, checksum) == (len(table), expected)
    assert 3 <= passes <= 8


def test_keys_that_differ_only_in_their_schema_are_two_keys():
    hashing = Hashing(Ignored.REGISTERED, key_ids=frozenset({1, 2}))
    assert summed([(b"\0\0\0\0\1key", b"a"), (b"\0\0\0\0\2key", b"a")], hashing)[0] == 2
