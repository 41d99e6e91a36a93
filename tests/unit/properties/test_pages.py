"""Whatever an image and the target's copy look like, the target gets the image."""

import random

from hypothesis import given
from hypothesis import strategies as st

from schemas.errors import BadUnitError
from streams.move.model import pages
from streams.move.model.pages import (
    PAGE_BYTES,
    SeenPages,
    decode_extent,
    encode_extent,
    page_hashes,
)


def content(letters: str, rest: int) -> bytes:
    """Return a page for each letter, equal ones for equal letters, `a` of zeros."""
    made = [
        bytes(PAGE_BYTES) if one == "a" else random.Random(one).randbytes(PAGE_BYTES)
        for one in letters
    ]
    return b"".join(made)[: max(0, len(letters) * PAGE_BYTES - rest)]


contents = st.builds(content, st.text("abcde", max_size=8), st.sampled_from([0, 1, PAGE_BYTES - 1]))


@given(st.lists(st.tuples(contents, contents), min_size=1, max_size=4))
def test_extents_come_back(extents: list[tuple[bytes, bytes]]) -> None:
    seen = SeenPages(lines_log2=4)  # so few that pages push each other out
    written: dict[int, bytes] = {}
    for index, (new, old) in enumerate(extents):
        unit = encode_extent(new, index, page_hashes(old), seen)

        assert decode_extent(unit, len(new), old, written.__getitem__) == new
        for number in range(0, len(new), PAGE_BYTES):
            place = index * pages.EXTENT_PAGES + number // PAGE_BYTES
            written[place] = new[number : number + PAGE_BYTES].ljust(PAGE_BYTES, b"\0")


@given(contents, contents, contents, st.integers(0, 9 * PAGE_BYTES))
def test_a_unit_for_another_extent_is_refused_or_gives_its_size(
    new: bytes, old: bytes, other: bytes, size_bytes: int
) -> None:
    unit = encode_extent(new, 0, page_hashes(old), SeenPages(lines_log2=4))
    try:
        found = decode_extent(unit, size_bytes, other, lambda _: bytes(PAGE_BYTES))
    except BadUnitError:
        return
    assert len(found) == size_bytes
