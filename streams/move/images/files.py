"""Images on disk: what may be read and written, and a half one that becomes whole."""

import contextlib
import hashlib
import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host import locks, qcow2
from streams.move.host.paths import HALF, sync_folder
from streams.move.images.holes import next_data, punch_hole, read_unless_hole
from streams.move.model.pages import (
    EXTENT_BYTES,
    HOLE_EXTENTS_MAX,
    PAGE_BYTES,
    changed_runs,
    decode_extent,
    extent_count,
    page_hashes,
)

_BLOCK_BYTES: Final = 512  # of `st_blocks`, whatever the disk's own are (stat(2))


def hash_zeros(update: Callable[[bytes], None], size_bytes: int) -> None:
    """Add a hole to an image's SHA-256, which has no shortcut for it."""
    zeros = bytes(EXTENT_BYTES)
    for start in range(0, size_bytes, EXTENT_BYTES):
        update(zeros[: size_bytes - start])


def hash_place(update: Callable[[bytes], None], start: int, size_bytes: int) -> None:
    """Add where a hole is to an image's checksum, which is then no longer the file's SHA-256."""
    update(b"hole %d %d" % (start, size_bytes))


def check_target(path: Path, disk_bytes: int) -> None:
    """Raise `MoveError` or `OSError` unless an image can arrive here. Nothing is changed."""
    if path.is_dir():
        raise MoveError(f"{path} is a folder")
    if path.exists() and not path.is_file():
        raise MoveError(f"{path} is not a file")
    folder = next(parent for parent in path.parents if parent.exists())
    if not (folder.is_dir() and os.access(folder, os.W_OK)):
        raise MoveError(f"{folder} is no folder that the node may write")
    half_path = _half_path(path)
    free = shutil.disk_usage(folder).free
    if half_path.is_file():
        free += half_path.stat().st_blocks * _BLOCK_BYTES
    if disk_bytes > free:
        raise MoveError(f"{path.name} needs {disk_bytes:,} bytes, {free:,} are free in {folder}")
    if path.exists():
        with path.open("rb") as old:
            locks.require_unused(old.fileno(), path)


class SourceImage:
    """An image that is read from its beginning to its end.

    Args:
        path: The file.

    Attributes:
        size_bytes: Its size.
        disk_bytes: What of it takes room on the disk: holes do not.
    """

    def __init__(self, path: Path) -> None:
        if not path.is_file():
            raise MoveError(f"{path} is not a file")
        try:
            self._file = path.open("rb")
        except OSError as error:
            raise MoveError(f"{path}: {error.strerror}") from error
        self._path = path
        self._before = self._stamp()
        found = os.fstat(self._file.fileno())
        self.size_bytes = found.st_size
        self.disk_bytes = min(found.st_size, found.st_blocks * _BLOCK_BYTES)

    def read(self, index: int) -> bytes:
        """Return an extent.

        Raises:
            MoveError: Somebody writes to the image.
        """
        found = os.pread(self._file.fileno(), EXTENT_BYTES, index * EXTENT_BYTES)
        self._require_unchanged()
        return found

    def hole_bytes(self, index: int, *, is_hashed: bool = True) -> int:
        """Return the size of the extents without data that begin with this one; see `read`."""
        start = index * EXTENT_BYTES
        end = _hole_end_max(start, self.size_bytes, is_hashed=is_hashed)
        data = next_data(self._file.fileno(), start, end)
        self._require_unchanged()
        return (end if data == end else data - data % EXTENT_BYTES) - start

    def has_writer(self) -> bool:
        """Tell whether a QEMU has it open for writing."""
        return locks.has_writer(self._file.fileno())

    def backing_file(self) -> str | None:
        """Return the backing file that it names."""
        return qcow2.backing_file(self._file.fileno())

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _require_unchanged(self) -> None:
        if self._stamp() != self._before:
            raise MoveError(f"{self._path} changed while it was read: stop what writes to it")

    def _stamp(self) -> tuple[int, int]:
        found = os.fstat(self._file.fileno())
        return found.st_size, found.st_mtime_ns


class HalfImage:
    """An image on its way in: extent by extent into a hidden file beside its final name.

    Args:
        path: Its final name; an older copy there is what the source compares with.
        size_bytes: Its size.
        disk_bytes: Room that it takes.

    Attributes:
        next_index: The extent that comes next.
        count: How many there are.
    """

    def __init__(self, path: Path, size_bytes: int, disk_bytes: int) -> None:
        self._path, self._size = path, size_bytes
        self._half_path = _half_path(path)
        self.next_index = 0
        self.count = extent_count(size_bytes)
        try:
            check_target(path, disk_bytes)
            path.parent.mkdir(parents=True, exist_ok=True)
            has_old = path.exists()
            flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
            self._half = os.open(self._half_path, flags, 0o600)
            self._old = os.open(path, os.O_RDONLY) if has_old else None
        except OSError as error:
            raise MoveError(f"{error.filename}: {error.strerror}") from error
        self._came_before = os.fstat(self._half).st_size  # in an earlier try
        self._sum = hashlib.sha256()

    def hashes(self, index: int) -> bytes:
        """Return the hashes of what is here of an extent that is still to come."""
        held = self._held(index)
        return b"" if held == bytes(len(held)) else page_hashes(held)  # zeros cost nothing anyway

    def write(self, unit: bytes) -> None:
        """Write the next extent.

        Raises:
            BadUnitError: It cannot be read.
            MoveError: The disk does not take it.
        """
        start = self.next_index * EXTENT_BYTES
        size = min(EXTENT_BYTES, self._size - start)
        content = decode_extent(unit, size, self._held(self.next_index), self._page_at)
        self._sum.update(content)
        try:
            self._store(start, content)
            self._grow_to(start + size)
        except OSError as error:
            raise MoveError(f"{self._path}: {error.strerror}") from error
        self.next_index += 1

    def skip(self, size_bytes: int, *, is_hashed: bool = True) -> None:
        """Leave the next extents as a hole, or raise `MoveError`."""
        start = self.next_index * EXTENT_BYTES
        end = start + size_bytes
        if not start < end <= _hole_end_max(start, self._size, is_hashed=is_hashed):
            raise MoveError(f"a hole of {size_bytes:,} bytes does not fit at {start:,}")
        if is_hashed:
            hash_zeros(self._sum.update, size_bytes)
        else:
            hash_place(self._sum.update, start, size_bytes)
        earlier_end = min(end, self._came_before)
        while (start := next_data(self._half, start, earlier_end)) < earlier_end:
            start -= start % EXTENT_BYTES
            self._store(start, bytes(min(EXTENT_BYTES, end - start)))
            start += EXTENT_BYTES
        self._grow_to(end)
        self.next_index = extent_count(end)

    def finish(self, sha256: bytes) -> None:
        """Give the image its name, once it is checked and on the disk.

        Raises:
            MoveError: It is not what was sent; all of it is fetched again next time.
        """
        if self._sum.digest() != sha256:
            self._half_path.unlink()
            raise MoveError(f"{self._path.name} failed its checksum: move it again")
        try:
            os.ftruncate(self._half, self._size)
            if self._old is not None:
                os.fchmod(self._half, stat.S_IMODE(os.fstat(self._old).st_mode))
            os.fsync(self._half)
            self._replace_old()
        except OSError as error:
            raise MoveError(f"{self._path}: {error.strerror}") from error

    def close(self) -> None:
        """Close the files; what is half there stays for the next try."""
        with contextlib.suppress(OSError):  # a finished image has its own name by now
            if self._half_path.stat().st_size == 0:
                self._half_path.unlink()
        os.close(self._half)
        if self._old is not None:
            os.close(self._old)

    def _replace_old(self) -> None:
        """Take the image's name, unless a guest has opened the older copy meanwhile."""
        with contextlib.ExitStack() as locked:
            if self._path.exists():
                old = locked.enter_context(self._path.open("rb"))
                locks.claim(old.fileno(), self._path)
            self._half_path.replace(self._path)
        sync_folder(self._path.parent)

    def _store(self, start: int, content: bytes) -> None:
        """Write an extent over what an earlier try has left, with holes for its pages of zeros."""
        before = read_unless_hole(self._half, start, len(content))
        if before and before != content and punch_hole(self._half, start, len(before)):
            before = b""
        for at, end in changed_runs(content, before):
            write_all(self._half, content[at:end], start + at)

    def _grow_to(self, size_bytes: int) -> None:
        if os.fstat(self._half).st_size < size_bytes:
            os.ftruncate(self._half, size_bytes)

    def _held(self, index: int) -> bytes:
        start = index * EXTENT_BYTES
        size = max(0, min(EXTENT_BYTES, self._size - start))
        if start + size <= self._came_before:
            return read_unless_hole(self._half, start, size)
        return b"" if self._old is None else read_unless_hole(self._old, start, size)

    def _page_at(self, place: int) -> bytes:
        if not 0 <= place < self.next_index * (EXTENT_BYTES // PAGE_BYTES):
            raise MoveError(f"page {place} is not here yet")
        return os.pread(self._half, PAGE_BYTES, place * PAGE_BYTES)


def _half_path(path: Path) -> Path:
    return path.with_name(f".{path.name}{HALF}")


def _hole_end_max(start: int, image_bytes: int, *, is_hashed: bool) -> int:
    """Return how far one unit's hole may reach. Hashing a long one would look like silence."""
    return min(image_bytes, start + HOLE_EXTENTS_MAX * EXTENT_BYTES) if is_hashed else image_bytes


def write_all(descriptor: int, content: bytes, offset: int) -> None:
    """Write on after a short write, by which a full disk would leave an unnoticed gap."""
    while content:
        count = os.pwrite(descriptor, content, offset)
        offset += count
        content = content[count:]
