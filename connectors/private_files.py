"""Files and folders with users' data, which no other user of the machine may read."""

import os
import stat
from pathlib import Path
from typing import Final

FOLDER_MODE: Final = 0o700


def private(path: str, flags: int) -> int:
    """An `opener` for `open`. A file that exists keeps its mode, which its owner has chosen."""
    return os.open(path, flags, 0o600)


def make_private_folder(folder: Path) -> None:
    """Make a folder that only DWCP uses, or close one that an earlier release has left open.

    A link, or another user's folder, stays as it is. For a path that a user has named, call
    `mkdir` with `FOLDER_MODE` instead.
    """
    folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
    found = folder.lstat()
    is_ours = stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid()
    if is_ours and found.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        folder.chmod(FOLDER_MODE)
