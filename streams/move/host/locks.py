"""Finds out who uses an image, and keeps QEMU from opening one that a move writes.

QEMU takes a shared lock on byte 100 + n of an image for each permission n that it uses, and on
byte 200 + n for each that it denies to others. A QEMU that waits for a migration, or has
`locking=off`, takes none. So the open files of this host's QEMUs count too, where the node may
see them.
"""

import contextlib
import fcntl
import os
import struct
from pathlib import Path
from typing import Final

from schemas.errors import MoveError

_READS: Final = 100
_WRITES: Final = 101
_DENIES_WRITES: Final = 201
_FLOCK: Final = struct.Struct("hhqqi4x")  # type, whence, start, length, pid
_SET_LOCK: Final[int | None] = getattr(fcntl, "F_OFD_SETLK", None)  # only on Linux
_GET_LOCK: Final[int | None] = getattr(fcntl, "F_OFD_GETLK", None)
_PROCESSES: Final = Path("/proc")


def lock_byte(descriptor: int, offset: int) -> None:
    """Hold a shared lock until the file is closed, if its file system has locks."""
    if _SET_LOCK is not None:
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, _SET_LOCK, _FLOCK.pack(fcntl.F_RDLCK, 0, offset, 1, 0))


def find_lock(descriptor: int, offset: int, length: int = 1) -> int | None:
    """Return the start of somebody else's lock that touches these bytes."""
    if _GET_LOCK is None:
        return None
    try:
        found = fcntl.fcntl(descriptor, _GET_LOCK, _FLOCK.pack(fcntl.F_WRLCK, 0, offset, length, 0))
    except OSError:
        return None
    kind, _, start, _, _ = _FLOCK.unpack(found)
    return None if kind == fcntl.F_UNLCK else int(start)


def has_writer(descriptor: int) -> bool:
    """Tell whether a QEMU holds the image's write lock."""
    return find_lock(descriptor, _WRITES) is not None


def other_user(descriptor: int, owner: int | None = None) -> str | None:
    """Name who uses an image, besides the QEMU whose process id is `owner`."""
    if others := qemus_using(os.fstat(descriptor)) - {owner}:
        return f"QEMU process {min(others)}"
    offsets = [_WRITES, _DENIES_WRITES]
    if owner is None:  # else that QEMU may hold this one
        offsets.append(_READS)
    if any(find_lock(descriptor, offset) is not None for offset in offsets):
        return "a process that holds QEMU's image lock"
    return None


def require_unused(descriptor: int, path: Path, owner: int | None = None) -> None:
    """Raise `MoveError` if anybody but `owner` uses an image."""
    if (user := other_user(descriptor, owner)) is not None:
        raise MoveError(f"{path} is in use by {user}: end that, or use another file")


def require_sole_qemu(path: Path, owner: int) -> None:
    """Like `require_unused`, for an image whose locks `owner` holds itself."""
    if others := qemus_using(path.stat()) - {owner}:
        raise MoveError(f"{path} is in use by QEMU process {min(others)}: use another file")


def claim(descriptor: int, path: Path, owner: int | None = None) -> None:
    """Lock an image as a writing QEMU does, until it is closed; see `require_unused`."""
    lock_byte(descriptor, _WRITES)
    lock_byte(descriptor, _DENIES_WRITES)
    require_unused(descriptor, path, owner)


def open_files(pid: int) -> dict[Path, os.stat_result]:
    """Return a QEMU's open files; none for another program, or one that the node may not see."""
    process = _PROCESSES / str(pid)
    files = {}
    with contextlib.suppress(OSError):
        if (process / "exe").readlink().name.startswith(("qemu", "kvm")):
            for link in (process / "fd").iterdir():
                with contextlib.suppress(OSError):  # closed meanwhile
                    files[link.readlink()] = link.stat()
    return files


def qemus_using(file: os.stat_result) -> set[int]:
    """Return the process ids of the visible QEMUs that have a file open."""
    pids = (int(process.name) for process in _PROCESSES.glob("[0-9]*"))
    return {
        pid
        for pid in pids
        if any(os.path.samestat(file, opened) for opened in open_files(pid).values())
    }
