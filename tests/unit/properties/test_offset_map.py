"""A translated position skips nothing, and records translate exactly."""

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from streams.mirror.positions import offset_map as offsets
from streams.mirror.positions.offset_map import OffsetMap, Span

# Batches of a log: offsets of their records, with gaps as compaction and markers leave them.
BATCHES = st.lists(
    st.tuples(st.integers(0, 3), st.lists(st.booleans(), min_size=1, max_size=6).filter(any)),
    max_size=30,
)


@given(BATCHES, st.lists(st.integers(0, 2), min_size=30, max_size=30), st.sampled_from([6, 256]))
def test_positions_translate_without_skipping_a_record(
    batches: list[tuple[int, list[bool]]], markers: list[int], spans_max: int
) -> None:
    with patch.object(offsets, "SPANS_MAX", spans_max):
        check(batches, markers)


def check(batches: list[tuple[int, list[bool]]], markers: list[int]) -> None:
    """Copy batches, and look at every position of both sides."""
    records: list[tuple[int, int]] = []  # (source, target) of each
    map_ = OffsetMap()
    exact: set[int] = set()
    source = target = 0
    for (gap, kept), marker in zip(batches, markers, strict=False):
        source += gap
        target += marker
        kept_offsets = [source + at for at, is_kept in enumerate(kept) if is_kept]
        map_.add(Span(source, source + len(kept), target, len(kept_offsets)))
        records += [(offset, target + at) for at, offset in enumerate(kept_offsets)]
        if all(kept):
            exact.update(kept_offsets)
        source += len(kept)
        target += len(kept_offsets)

    for position in range(source + 2):
        found = map_.to_target(position)
        unread = [t for s, t in records if s >= position]
        if unread:
            assert found <= min(unread)
            is_known = any(span.source <= position < span.source_end for span in map_.spans)
            assert not (is_known and position in exact) or found == min(unread)
    for position in range(target + 2):
        back = map_.to_source(position)
        unread = [s for s, t in records if t >= position]
        if unread:
            assert back <= min(unread)
    assert len(map_.spans) <= offsets.SPANS_MAX
