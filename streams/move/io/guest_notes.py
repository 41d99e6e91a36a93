"""What the source has done to a guest, kept on disk so that a restart can finish or undo it."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from pydantic import BaseModel

from schemas.errors import MoveError
from streams.move.io.files import sync_folder
from streams.move.status import MoveOrder

_NOTES: Final = ".dwcp-guests"


class Note(BaseModel):
    """One guest's move. The defaults stand for a note of a release before 0.5.0.

    Attributes:
        is_given: The guest is the target's.
        has_migrated: QEMU may have been told to migrate. Until then there is nothing to undo.
        was_running: The guest is to run, wherever it ends up.
        had_auto_converge: That migration capability before the move.
        statistics: Those of our migration, empty until it has completed. After a restart, they
            tell it from one that an operator ran meanwhile.
    """

    order: MoveOrder
    is_given: bool = False
    has_migrated: bool = True
    was_running: bool = True
    had_auto_converge: bool = False
    statistics: tuple[int, ...] | None = None


def read_notes(folder: Path) -> Iterator[tuple[str, Note]]:
    """Yield id and note of the moves that a restart of this node interrupted."""
    for path in sorted((folder / _NOTES).glob("*[!~]")):
        yield path.name, Note.model_validate_json(path.read_text())


def write_note(folder: Path, move_id: str, note: Note) -> None:
    """Replace a note durably, or raise `MoveError`."""
    path = folder / _NOTES / move_id
    new = path.with_name(f"{move_id}~")
    try:
        path.parent.mkdir(exist_ok=True)
        with new.open("w") as file:
            file.write(note.model_dump_json())
            file.flush()
            os.fsync(file.fileno())
        new.replace(path)
        sync_folder(path.parent)
    except OSError as error:
        raise MoveError(f"{path}: {error.strerror}") from error


def delete_note(folder: Path, move_id: str) -> None:
    """Forget a move that has ended."""
    (folder / _NOTES / move_id).unlink(missing_ok=True)
