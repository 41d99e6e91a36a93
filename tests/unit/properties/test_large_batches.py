"""Batches that are split keep their records and offsets, also where compaction left gaps."""

import random
from itertools import pairwise, takewhile

from hypothesis import given
from hypothesis import strategies as st

from connectors.batches.record_batch import read_records, rebuilt
from connectors.log import LogRecord
from streams.mirror.protocol.units import Range, fitted, largest_batch

LIMIT = 500
END = 100


@given(
    sizes=st.dictionaries(st.integers(0, END - 1), st.sampled_from([1, 150, 300, 600]), min_size=1),
    codec_id=st.integers(0, 4),
)
def test_a_range_ends_at_its_first_oversized_record(sizes: dict[int, int], codec_id: int) -> None:
    noise = random.Random(0).randbytes
    records = [LogRecord(at, 1, None, noise(sizes[at]), ()) for at in sorted(sizes)]
    whole = Range("orders", 0, 1, 0, END, [rebuilt(records, END, codec_id)])

    found = fitted(fitted([whole], 2 * LIMIT), LIMIT)  # by the source, then by the target

    kept = [(one, r) for one in found for batch in one.batches for r in read_records(batch)]
    assert [r for _, r in kept] == [*takewhile(lambda r: r.size_bytes < LIMIT, records)]
    assert all(one.from_offset <= r.offset < one.to_offset for one, r in kept)
    assert all(a.to_offset == b.from_offset for a, b in pairwise(found))
    assert largest_batch(found) <= LIMIT
    end = min((at for at in sizes if sizes[at] > LIMIT), default=END)
    assert (found[-1].to_offset, found[-1].too_large_bytes > LIMIT) == (end, end < END)
