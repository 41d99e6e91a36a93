"""Images on disk: what may be read and written, and a half one that becomes whole."""

import contextlib
import hashlib
import os
import shutil
import stat
from pathlib import Path, PurePosixPath
from typing import Final

from schemas.errors import InvalidChangeError, MoveError
from streams.move.io import locks, qcow2
from streams.move.pages import (
    EXTENT_BYTES,
    PAGE_BYTES,
    changed_runs,
    decode_extent,
    extent_count,
    page_hashes,
)

_HALF: Final = ".dwcp-half"
_BLOCK_BYTES: Final = 512  # of `st_blocks`, whatever the disk's own are (stat(2))


def path_below(folder: Path, name: str) -> Path:
    """Return the path of an image.

    Raises:
        InvalidChangeError: It would lie elsewhere, also by a symbolic link.
    """
    written = PurePosixPath(name)
    is_plain = bool(written.parts) and "\0" not in name and ".." not in written.parts
    if not is_plain or written.is_absolute() or name.endswith((_HALF, "/")):
        raise InvalidChangeError("path", name, "write a path below move.folder, like vm/web.img")
    found = (folder / written).resolve()
    if not found.is_relative_to(folder.resolve()):
        raise InvalidChangeError("path", name, "it leads out of move.folder")
    return found


def sync_folder(folder: Path) -> None:
    """Bring the names in a folder to the disk."""
    opened = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(opened)
    finally:
        os.close(opened)


class SourceImage:
    """An image that is read from its beginning to its end.

    Args:
        path: The file.
        may_change: Whether somebody may write to it meanwhile: then it is moved once more later.

    Attributes:
        size_bytes: Its size.
        disk_bytes: What of it takes room on the disk: holes do not.
    """

    def __init__(self, path: Path, *, may_change: bool = False) -> None:
        if not path.is_file():
            raise MoveError(f"{path} is not a file")
        try:
            self._file = path.open("rb")
        except OSError as error:
            raise MoveError(f"{path}: {error.strerror}") from error
        self._path = path
        self._may_change = may_change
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
        if self._stamp() != self._before and not self._may_change:
            raise MoveError(f"{self._path} changed while it was read: stop what writes to it")
        return found

    def has_writer(self) -> bool:
        """Tell whether a QEMU has it open for writing."""
        return locks.has_writer(self._file.fileno())

    def backing_file(self) -> str | None:
        """Return the backing file that it names."""
        return qcow2.backing_file(self._file.fileno())

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _stamp(self) -> tuple[int, int]:
        found = os.fstat(self._file.fileno())
        return found.st_size, found.st_mtime_ns


class HalfImage:
    """An image on its way in: extent by extent into a hidden file beside its final name.

    Args:
        path: Its final name; an older copy there is what the source compares with.
        size_bytes: Its size.
        disk_bytes: Room that it takes.
        disk: Descriptor of a waiting QEMU's disk, to write in place. It is duplicated.

    Attributes:
        next_index: The extent that comes next.
        count: How many there are.
    """

    def __init__(
        self, path: Path, size_bytes: int, disk_bytes: int, *, disk: int | None = None
    ) -> None:
        in_place = disk is not None
        self._path, self._size = path, size_bytes
        self._half_path = path if in_place else path.with_name(f".{path.name}{_HALF}")
        if in_place and (not path.is_file() or path.stat().st_size != size_bytes):
            raise MoveError(f"{path} must exist and have {size_bytes:,} bytes")
        self.next_index = 0
        self.count = extent_count(size_bytes)
        if path.is_dir():
            raise MoveError(f"{path} is a folder")
        if path.exists() and not path.is_file():
            raise MoveError(f"{path} is not a file")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            self._check_room(disk_bytes)
            has_old = path.exists() and not in_place
            if has_old:
                with path.open("rb") as old:
                    locks.require_unused(old.fileno(), path)
            flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
            self._half = os.open(self._half_path, flags, 0o600) if disk is None else os.dup(disk)
            self._old = os.open(path, os.O_RDONLY) if has_old else None
        except OSError as error:
            raise MoveError(f"{error.filename}: {error.strerror}") from error
        self._came_before = os.fstat(self._half).st_size  # in an earlier try
        self._sum = hashlib.sha256()

    def hashes(self, index: int) -> bytes:
        """Return the hashes of what is here of an extent that is still to come."""
        return page_hashes(self._held(index))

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
            for at, end in changed_runs(content, os.pread(self._half, size, start)):
                os.pwrite(self._half, content[at:end], start + at)
            if os.fstat(self._half).st_size < start + size:
                os.ftruncate(self._half, start + size)
        except OSError as error:
            raise MoveError(f"{self._path}: {error.strerror}") from error
        self.next_index += 1

    def finish(self, sha256: bytes) -> None:
        """Give the image its name, once it is checked and on the disk.

        Raises:
            MoveError: It is not what was sent; all of it is fetched again next time.
        """
        if self._sum.digest() != sha256:
            if self._half_path != self._path:
                self._half_path.unlink()
            raise MoveError(f"{self._path.name} failed its checksum: move it again")
        try:
            os.ftruncate(self._half, self._size)
            if self._old is not None:
                os.fchmod(self._half, stat.S_IMODE(os.fstat(self._old).st_mode))
            os.fsync(self._half)
            if self._half_path != self._path:
                self._replace_old()
        except OSError as error:
            raise MoveError(f"{self._path}: {error.strerror}") from error

    def close(self) -> None:
        """Close the files; what is half there stays for the next try."""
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

    def _check_room(self, disk_bytes: int) -> None:
        free = shutil.disk_usage(self._path.parent).free
        if self._half_path.is_file():
            free += self._half_path.stat().st_blocks * _BLOCK_BYTES
        if disk_bytes > free:
            raise MoveError(
                f"{self._path.name} needs {disk_bytes:,} bytes, {free:,} are free "
                f"in {self._path.parent}"
            )

    def _held(self, index: int) -> bytes:
        start = index * EXTENT_BYTES
        size = max(0, min(EXTENT_BYTES, self._size - start))
        if start + size <= self._came_before:
            return os.pread(self._half, size, start)
        return b"" if self._old is None else os.pread(self._old, size, start)

    def _page_at(self, place: int) -> bytes:
        if not 0 <= place < self.next_index * (EXTENT_BYTES // PAGE_BYTES):
            raise MoveError(f"page {place} is not here yet")
        return os.pread(self._half, PAGE_BYTES, place * PAGE_BYTES)
