"""Keeps the memory of large buffers in the process, instead of giving it back with every frame.

glibc maps each block above 128 KiB anew and unmaps it when it is freed, so a buffer for a frame of
256 KiB costs 64 page faults, some 300 us, ten times as much as to copy its bytes. Raising the two
thresholds keeps such blocks in the heap (mallopt(3)). Elsewhere than on glibc nothing is done.
"""

import ctypes
import functools
from collections.abc import Callable
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
MAPPED_BYTES_MIN: Final = 8 << 20  # blocks from here on are still mapped; no frame is so large
KEPT_BYTES: Final = 32 << 20  # free memory at the end of a heap that is kept


def keep_large_buffers() -> bool:
    """Set it for this process; False where it cannot be had."""
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except (AttributeError, OSError, TypeError):  # not glibc; no C library to be asked
        return False
    return bool(
        mallopt(_M_MMAP_THRESHOLD, MAPPED_BYTES_MIN) and mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES)
    )


class _MallocInfo(ctypes.Structure):
    """`struct mallinfo2`, see mallinfo(3)."""

    _fields_ = (
        ("before", ctypes.c_size_t * 4),
        ("hblkhd", ctypes.c_size_t),  # bytes in mapped blocks
        ("between", ctypes.c_size_t * 2),
        ("uordblks", ctypes.c_size_t),  # bytes in use in the heaps
        ("after", ctypes.c_size_t * 2),
    )


def malloc_bytes() -> int | None:
    """Return how much is allocated, without the free memory that is kept; None if unknown."""
    if (mallinfo := _mallinfo()) is None:
        return None
    info = mallinfo()
    return int(info.hblkhd + info.uordblks)


@functools.cache
def _mallinfo() -> Callable[[], _MallocInfo] | None:
    try:
        mallinfo = ctypes.CDLL(None).mallinfo2
    except (AttributeError, OSError, TypeError):  # not glibc, or one before 2.33
        return None
    mallinfo.restype = _MallocInfo
    return mallinfo
