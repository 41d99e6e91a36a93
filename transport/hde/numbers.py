"""Reads the integers of a `delta` unit: bit lengths and signs apart from the bits below.

Bit lengths repeat, so they go through the flow's zstd window. The bits below the highest are noise:
they are packed without gaps and go beside it.
"""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from schemas.errors import BadUnitError

NUMBER_MAX: Final = 1 << 61  # so that differences fit 64 bits

Integers = NDArray[np.int64]


def unpack_numbers(packed_sizes: bytes, packed_bits: bytes) -> tuple[Integers, int]:
    """Return the numbers, and how many bytes of the bits they took.

    Raises:
        BadUnitError: There are too few bits, or a number is too large.
    """
    sizes = np.frombuffer(packed_sizes, np.uint8).astype(np.int64)
    if sizes.size and sizes.max() // 2 > NUMBER_MAX.bit_length():
        raise BadUnitError("a number of a delta unit is too large")
    is_used, shifts = used_bits(sizes)
    count = int(is_used.sum())
    size_bytes = (count + 7) // 8
    if len(packed_bits) < size_bytes:
        raise BadUnitError(f"{len(packed_bits):,} bytes of bits, {size_bytes:,} are needed")
    bits = np.zeros(is_used.shape, np.int64)
    bits[is_used] = np.unpackbits(np.frombuffer(packed_bits[:size_bytes], np.uint8), count=count)
    lengths = sizes // 2
    highest = np.where(lengths > 0, 1 << np.maximum(lengths - 1, 0), 0)
    magnitudes = (bits << shifts).sum(axis=1) + highest
    return np.where(sizes & 1, -magnitudes, magnitudes), size_bytes


def used_bits(sizes: Integers) -> tuple[NDArray[np.bool_], Integers]:
    """Return which bits below the highest each number has, and the shifts that they stand for."""
    most = int(sizes.max(initial=2)) // 2 - 1
    shifts = np.arange(most - 1, -1, -1)
    return shifts < (sizes // 2 - 1)[:, None], shifts
