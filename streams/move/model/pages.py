"""An image in extents of 4 MiB, each against the pages that the target holds there. Pure.

The target hashes what it has: an older copy, or the part that came before a break. Of an extent
only this travels: a byte for each page, the places of pages that stand earlier in the image, and
the pages that are new, compressed. The hashes find no forgery, and need not: both ends compare the
SHA-256 of the whole image.
"""

from collections.abc import Callable, Iterator
from typing import Final

import numpy as np
import xxhash
from numpy.typing import NDArray

from schemas.errors import BadUnitError
from transport.hde.blob import decode_blob, encode_blob
from transport.hde.unit import Named

PAGE_BYTES: Final = 4_096
EXTENT_BYTES: Final = 4 << 20
EXTENT_PAGES: Final = EXTENT_BYTES // PAGE_BYTES
HASH_BYTES: Final = 8
HOLE_EXTENTS_MAX: Final = 256  # in one unit; hashing their zeros takes one to three seconds
_PLACE_BYTES: Final = 8
_RAW_BYTES_MAX: Final = EXTENT_BYTES + EXTENT_PAGES * (1 + _PLACE_BYTES)

_NEW, _HELD, _ZERO, _REPEATED = range(4)
_ZERO_HASH: Final = xxhash.xxh3_64_intdigest(bytes(PAGE_BYTES))

Hashes = NDArray[np.uint64]
Places = NDArray[np.int64]


def extent_count(size_bytes: int) -> int:
    """Return in how many extents an image travels: an empty one, too, has one."""
    return max(1, -(-size_bytes // EXTENT_BYTES))


def page_hashes(content: bytes) -> bytes:
    """Return 8 bytes for each page; the last one counts as filled up with zeros."""
    pages = memoryview(_whole_pages(content))
    digest = xxhash.xxh3_64_digest
    return b"".join(
        [digest(pages[at : at + PAGE_BYTES]) for at in range(0, len(pages), PAGE_BYTES)]
    )


class SeenPages:
    """Where pages stand in the part of an image that has travelled.

    A table of fixed size: of pages that fall on the same line, it knows the last one.
    """

    def __init__(self, lines_log2: int = 20) -> None:
        self._mask = np.uint64((1 << lines_log2) - 1)
        self._hashes = np.zeros(1 << lines_log2, np.uint64)
        self._places = np.full(1 << lines_log2, -1, np.int64)

    def find(self, hashes: Hashes, before: int) -> Places:
        """Return a place before page `before` for each hash, or -1."""
        lines = hashes & self._mask
        places = self._places[lines]
        is_found = (self._hashes[lines] == hashes) & (places < before)
        return np.where(is_found, places, -1)

    def add(self, hashes: Hashes, first: int) -> None:
        """Note an extent's pages; `first` is the place of the first one."""
        lines = hashes & self._mask
        self._hashes[lines] = hashes
        self._places[lines] = np.arange(first, first + len(hashes))


def encode_extent(content: bytes, index: int, held: bytes, seen: SeenPages) -> bytes:
    """Encode an extent.

    Args:
        content: Its bytes.
        index: Its number in the image.
        held: `page_hashes` of what the target has there.
        seen: Pages of the extents before; this one's are added.
    """
    hashes = np.frombuffer(page_hashes(content), ">u8").astype(np.uint64)
    theirs = np.frombuffer(held, ">u8")[: len(hashes)]
    places = seen.find(hashes, index * EXTENT_PAGES)
    kinds = np.where(places >= 0, _REPEATED, _NEW).astype(np.uint8)
    kinds[hashes == np.uint64(_ZERO_HASH)] = _ZERO
    kinds[: len(theirs)][hashes[: len(theirs)] == theirs] = _HELD
    seen.add(hashes, index * EXTENT_PAGES)
    new = np.frombuffer(_whole_pages(content), np.uint8).reshape(-1, PAGE_BYTES)[kinds == _NEW]
    parts = kinds.tobytes(), places[kinds == _REPEATED].astype("<i8").tobytes(), new.tobytes()
    return encode_blob(Named.of(b"".join(parts)))


def decode_extent(
    unit: bytes, size_bytes: int, held: bytes, page_at: Callable[[int], bytes]
) -> bytes:
    """Give an extent back.

    Args:
        unit: What `encode_extent` made.
        size_bytes: Size of the extent.
        held: What we have there, as it was when it was hashed.
        page_at: Returns a page that stands earlier in the image.

    Raises:
        BadUnitError: The unit does not describe such an extent.
    """
    count = -(-size_bytes // PAGE_BYTES)
    raw = decode_blob(unit, _RAW_BYTES_MAX).content
    kinds = np.frombuffer(raw[:count], np.uint8)
    repeated = np.flatnonzero(kinds == _REPEATED)
    new_at = count + len(repeated) * _PLACE_BYTES
    new_count = np.count_nonzero(kinds == _NEW)
    ours = np.frombuffer(_whole_pages(held), np.uint8).reshape(-1, PAGE_BYTES)
    kept = np.flatnonzero(kinds == _HELD)
    if (
        len(kinds) != count
        or len(raw) != new_at + new_count * PAGE_BYTES
        or (len(kept) and kept[-1] >= len(ours))
    ):
        raise BadUnitError(f"{len(raw):,} bytes are no extent of {size_bytes:,} bytes")
    pages = np.zeros((count, PAGE_BYTES), np.uint8)
    pages[kinds == _NEW] = np.frombuffer(raw, np.uint8, offset=new_at).reshape(-1, PAGE_BYTES)
    pages[kept] = ours[kept]
    for at, place in zip(repeated, np.frombuffer(raw[count:new_at], "<i8"), strict=True):
        pages[at] = np.frombuffer(page_at(int(place)), np.uint8)
    return pages.tobytes()[:size_bytes]


def changed_runs(content: bytes, before: bytes) -> Iterator[tuple[int, int]]:
    """Yield [start, end) of pages in a row that differ; where nothing was, zeros do not."""
    new = np.frombuffer(_whole_pages(content), np.uint64).reshape(-1, PAGE_BYTES // 8)
    old = np.frombuffer(_whole_pages(before), np.uint64).reshape(-1, PAGE_BYTES // 8)
    differs: NDArray[np.bool_] = np.array(new.any(axis=1))
    differs[: len(old)] = (new[: len(old)] != old).any(axis=1)
    edges = np.flatnonzero(np.diff(differs, prepend=False, append=False)) * PAGE_BYTES
    yield from zip(edges[::2].tolist(), edges[1::2].tolist(), strict=True)


def _whole_pages(content: bytes) -> bytes:
    missing = -len(content) % PAGE_BYTES
    return content + bytes(missing) if missing else content
