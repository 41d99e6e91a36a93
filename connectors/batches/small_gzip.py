"""Joins gzip batches of a few kilobytes, as a `batch.size` of 16 KiB before compression gives.

A broker takes one batch of a partition from each request, so such batches keep it and the mirror
waiting for each other. Those of other codecs are joined when they are fetched. gzip is too slow for
that, because fetches are scanned on the event loop. Join these in a thread.
"""

from collections.abc import Iterator, Sequence
from itertools import islice, takewhile
from typing import Final

import deflate

from connectors.batches.compression import GZIP
from connectors.batches.record_batch import JOINED_BYTES, SMALL_RECORDS, expand_small
from connectors.kernel.layout import CODEC_MASK, HEADER_BYTES, Offsets, unpack_header
from connectors.kernel.selection import kernel

# To compress a larger batch again takes longer than the mirror and the broker need for it alone.
SMALL_GZIP_BYTES: Final = 8 << 10
BACKLOG_BATCHES: Final = 8  # fewer need at most two rounds of requests
LEVELS: Final = (2, 3, 4, 6)
_SMALL_BY_CODEC: Final = (SMALL_GZIP_BYTES,) * 5


class GzipJoiner:
    """Joins the small gzip batches of one topic, at the lowest level that takes no more room.

    A large batch compresses better than its parts, so a low level usually does. If the result is
    larger, the parts stay as they are. For example, level 2 makes 210 kB of batches that had
    200 kB: they are copied unjoined, and the next ones get level 3. After the last level it gives
    up.
    """

    def __init__(self) -> None:
        self._levels = [*LEVELS]

    def is_worthwhile(self, batches: Sequence[bytes]) -> bool:
        """Tell whether these batches of one partition are a backlog that `join` may shorten."""
        if len(batches) < BACKLOG_BATCHES or not self._levels:
            return False
        return any(map(_is_small_gzip, batches))

    def join(self, checked: Sequence[bytes]) -> Iterator[bytes]:
        """Yield the same records, with their offsets; the batches' checksums were verified."""
        at = 0
        while at < len(checked) and self._levels:
            small = takewhile(_is_small_gzip, islice(checked, at, None))
            plain, count, parts_bytes = kernel.join(
                small, expand_small, _SMALL_BY_CODEC, JOINED_BYTES, Offsets.KEPT
            )
            parts = checked[at : at + max(count, 1)]
            at += len(parts)
            if plain and (batch := self._compressed_within(plain, parts_bytes)):
                yield batch
            else:
                yield from parts
        yield from checked[at:]

    def _compressed_within(self, plain: bytes, bytes_max: int) -> bytes | None:
        records = deflate.gzip_compress(memoryview(plain)[HEADER_BYTES:], self._levels[0])
        if HEADER_BYTES + len(records) <= bytes_max:
            return kernel.seal(plain[:HEADER_BYTES], records)
        if len(plain) > JOINED_BYTES // 2:  # a short batch gains little at any level
            del self._levels[0]
        return None


def _is_small_gzip(batch: bytes) -> bool:
    if len(batch) > SMALL_GZIP_BYTES:
        return False
    header = unpack_header(batch)
    return header.attributes & CODEC_MASK == GZIP and header.record_count <= SMALL_RECORDS
