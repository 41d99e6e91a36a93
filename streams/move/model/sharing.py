"""What blocks that two QEMUs read say about whether they share a disk. Pure.

Equal blocks prove nothing, because a clone has them too. Nor does a change at the source, which
may restore what the clone holds. The proof is a block that is equal in the end, and that was either
seen to change at the target, or got its first data during the move.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, chain, zip_longest
from typing import Final

import xxhash

Hashes = dict[int, int]  # by block number

SAMPLE_BLOCK_BYTES: Final = 64 << 10
SAMPLE_BLOCKS_MAX: Final = 128
_FIRST_BLOCKS: Final = 8  # headers and partition tables
_EMPTY_SHARE: Final = 0.9  # a compressed image is shorter, but not by that much


def block_hash(content: bytes) -> int:
    """Hash a block. What lies beyond the end of a disk counts as zeros."""
    return xxhash.xxh3_64_intdigest(content.ljust(SAMPLE_BLOCK_BYTES, b"\0"))


_ZEROS: Final = block_hash(b"")


def blocks_of(part: range) -> range:
    """Return the blocks that these bytes touch."""
    return range(part.start // SAMPLE_BLOCK_BYTES, (part.stop - 1) // SAMPLE_BLOCK_BYTES + 1)


def is_among(block: int, runs: Sequence[range]) -> bool:
    """Tell whether one of these ascending runs holds a block."""
    place = bisect_right(runs, block, key=lambda run: run.start)
    return place > 0 and block in runs[place - 1]


def spread(runs: Sequence[range]) -> list[int]:
    """Return the blocks of these runs, or a sample if there are too many."""
    starts = [0, *accumulate(map(len, runs))]
    count = min(starts[-1], SAMPLE_BLOCKS_MAX)
    blocks = []
    for number in range(count):
        rank = number * starts[-1] // count
        place = bisect_right(starts, rank) - 1
        blocks.append(runs[place][rank - starts[place]])
    # One long run must not hide the short ones.
    firsts = [run.start for run in runs[:: len(runs) // SAMPLE_BLOCKS_MAX + 1]]
    return _limited(_alternating(firsts, blocks))


def differing(ours: Hashes, theirs: Hashes) -> list[int]:
    """Return the blocks that both have read, with different content."""
    return [block for block in ours if block in theirs and ours[block] != theirs[block]]


def lacks_most_data(ours: Hashes, theirs: Hashes) -> bool:
    """Tell whether the target has zeros in most of the blocks in which the source has data."""
    filled = _filled(ours, theirs)
    return sum(theirs[block] == _ZEROS for block in filled) > len(filled) * _EMPTY_SHARE


def is_foreign(ours: Hashes, theirs: Hashes) -> bool:
    """Tell whether the target differs in most of the blocks in which the source has data."""
    filled = _filled(ours, theirs)
    return sum(theirs[block] != ours[block] for block in filled) > len(filled) / 2


@dataclass
class Baseline:
    """What was seen of a disk before the last sample.

    Attributes:
        data: The runs of blocks that were not known to be zeros.
        hashes: The source's, at the start.
        their_hashes: The first that the target gave for each block.
        written: Some blocks that the guest is known to have written.
    """

    data: list[range] = field(default_factory=list)
    hashes: Hashes = field(default_factory=dict)
    their_hashes: Hashes = field(default_factory=dict)
    written: list[int] = field(default_factory=list)

    def first_sample(self) -> list[int]:
        """Choose blocks that tell an empty or foreign disk from ours."""
        return _limited(_alternating(spread(self.data), range(_FIRST_BLOCKS)))

    def last_sample(self, written: Sequence[range]) -> list[int]:
        """Choose blocks that tell a clone from ours, the most telling first."""
        rewritten = [block for block in self.hashes if is_among(block, written)]
        known = chain(self.written, rewritten)
        return _limited(chain(_alternating(spread(written), known), self.first_sample()))

    def proves_sharing(self, ours: Hashes, theirs: Hashes) -> bool:
        """Tell whether the target sees a change that was made since."""
        equal = [block for block in ours if ours[block] == theirs.get(block)]
        return any(self._has_changed(block, ours[block]) for block in equal)

    def _has_changed(self, block: int, now: int) -> bool:
        if block in self.their_hashes:
            return now != self.their_hashes[block]
        was_empty = self.hashes.get(block) == _ZEROS or not is_among(block, self.data)
        return was_empty and now != _ZEROS


def _filled(ours: Hashes, theirs: Hashes) -> list[int]:
    return [block for block in ours if block in theirs and ours[block] != _ZEROS]


def _alternating(one: Iterable[int], other: Iterable[int]) -> list[int]:
    return [block for pair in zip_longest(one, other) for block in pair if block is not None]


def _limited(blocks: Iterable[int]) -> list[int]:
    return [*dict.fromkeys(blocks)][:SAMPLE_BLOCKS_MAX]
