"""The holes of a sparse file. A file system that has none makes these slower, but not wrong."""

import errno
import mmap
import os
import sys


def next_data(descriptor: int, start: int, end: int) -> int:
    """Return the first offset from `start` on that may hold data, but at most `end`."""
    try:
        return min(os.lseek(descriptor, start, os.SEEK_DATA), end)
    except OSError as error:
        return end if error.errno == errno.ENXIO else start


def read_unless_hole(descriptor: int, start: int, size_bytes: int) -> bytes:
    """Return a part of a file, or nothing if all of it is a hole."""
    end = start + size_bytes
    is_hole = next_data(descriptor, start, end) == end
    return b"" if is_hole else os.pread(descriptor, size_bytes, start)


def punch_hole(descriptor: int, start: int, size_bytes: int) -> bool:
    """Make a hole from the start of a memory page on, and tell whether that was possible."""
    if sys.platform != "linux":
        return False
    try:
        with mmap.mmap(descriptor, size_bytes, offset=start) as mapped:
            mapped.madvise(mmap.MADV_REMOVE)  # Python has no fallocate(2) with a mode
    except OSError:
        return False
    return True
