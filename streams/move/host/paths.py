"""The paths that a move may use."""

import os
from pathlib import Path, PurePosixPath
from typing import Final

from schemas.errors import InvalidChangeError, MoveError

HALF: Final = ".dwcp-half"


def target_folder(folder: Path | None) -> Path:
    """Return `move.folder`, or raise `MoveError` for the source."""
    if folder is None:
        raise MoveError("move.folder is not set at the target")
    return folder


def path_below(folder: Path, name: str) -> Path:
    """Return the path of an image.

    Raises:
        InvalidChangeError: It would lie elsewhere, also by a symbolic link.
    """
    written = PurePosixPath(name)
    is_plain = bool(written.parts) and "\0" not in name and ".." not in written.parts
    if not is_plain or written.is_absolute() or name.endswith((HALF, "/")):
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
