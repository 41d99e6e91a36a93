"""What a move has done to a QEMU, kept on disk so that a restart can finish or undo it."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from pydantic import BaseModel

from connectors.private_files import private
from schemas.errors import MoveError
from streams.move.host.paths import sync_folder
from streams.move.host.qmp import Moment
from streams.move.host.settings import LeftoverSettings
from streams.move.host.survey import own_host_ids, serves_one_host
from streams.move.status import MoveOrder

WITHDRAWALS: Final = ".dwcp-withdrawals"
_NOTES: Final = ".dwcp-guests"
_ARRIVALS: Final = ".dwcp-arrivals"
_STARTED: Final = ".dwcp-started"
_STARTED_MAX: Final = 1_000

Limits = dict[str, int | str]  # a disk's, as QEMU names them


class Note(BaseModel):
    """One guest's move. The defaults stand for a note of a release before 0.5.0.

    Attributes:
        node: The one that was asked. No other knows whether the guest runs there. 0.5.0 noted it
            without its suffix.
        node_has_lookups: That node remembers the move after a restart. One of 0.5.0 did not.
        is_given: The guest is the target's.
        has_migrated: QEMU may have been told to migrate.
        has_mirrors: It may have been told to copy disks.
        has_views: It may have been told to track and export disks that are not copied.
        was_running: The guest is to run, wherever it ends up.
        had_auto_converge: That migration capability before the move.
        had_pause_before_switchover: Likewise; None if the move does not touch it.
        downtime_limit_ms: Likewise for that parameter.
        leftovers: The settings that the move may have set aside.
        limits: Of the devices whose writes were slowed down, before that.
        stopped_at_s: Unix time at which the pause began.
        paused: When our migration was seen to wait for us.
        statistics: Those of our migration, empty until it has completed. After a restart, they
            or else `paused` tell it from one that an operator ran meanwhile.
    """

    order: MoveOrder
    node: str = ""
    node_has_lookups: bool = False
    is_given: bool = False
    has_migrated: bool = True
    was_running: bool = True
    had_auto_converge: bool = False
    has_mirrors: bool = False
    has_views: bool = False
    had_pause_before_switchover: bool | None = None
    downtime_limit_ms: int | None = None
    leftovers: LeftoverSettings = LeftoverSettings()
    limits: dict[str, Limits] = {}
    stopped_at_s: float | None = None
    paused: Moment | None = None
    statistics: tuple[int, ...] | None = None

    @property
    def target(self) -> MoveOrder:
        """The order, bound to the fullest name of that node."""
        return self.order._replace(node=max(self.order.node, self.node, key=len))


def read_notes(folder: Path, subfolder: str = _NOTES) -> Iterator[tuple[str, Note]]:
    """Yield id and note of the moves that a restart of this node interrupted."""
    for path in sorted((folder / subfolder).glob("*[!~]")):
        yield path.name, Note.model_validate_json(path.read_text())


class Journal:
    """The source's note of one move."""

    def __init__(self, folder: Path, move_id: str, note: Note, subfolder: str = _NOTES) -> None:
        self.move_id = move_id
        self.note = note
        self._path = folder / subfolder / move_id

    def record(self, **changes: object) -> None:
        """Change fields of the note durably, or raise `MoveError`."""
        note = self.note.model_copy(update=changes)
        _write(self._path, note)
        self.note = note

    def delete(self) -> None:
        """Forget a move that has ended."""
        self._path.unlink(missing_ok=True)


class _ArrivalNote(BaseModel):
    """A waiting QEMU. Another one that is started at its path makes a new socket."""

    monitor: Path
    inode: int
    created_ns: int
    host_ids: list[str] = []  # 0.5.0 noted none

    @staticmethod
    def of(monitor: Path, host_ids: list[str]) -> "_ArrivalNote":
        found = monitor.stat()
        return _ArrivalNote(
            monitor=monitor, inode=found.st_ino, created_ns=found.st_mtime_ns, host_ids=host_ids
        )


class ArrivalNotes:
    """The target's notes of the QEMUs that moves have changed, and of the guests it took."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / _ARRIVALS
        self._started = folder / _STARTED

    def move_ids(self) -> list[str]:
        """Return the moves that have one."""
        return [path.name for path in self._folder.glob("*[!~]")]

    def write(self, move_id: str, monitor: Path) -> None:
        """Note a QEMU durably, or raise `MoveError`."""
        _write(self._folder / move_id, _ArrivalNote.of(monitor, own_host_ids()))

    def monitor(self, move_id: str) -> Path | None:
        """Return the socket of a move's QEMU, unless that is gone."""
        try:
            note = self._read(move_id)
            return note.monitor if note == _ArrivalNote.of(note.monitor, note.host_ids) else None
        except FileNotFoundError:
            return None

    def is_own(self, move_id: str) -> bool:
        """Tell whether a move has a note from this host. Hosts may share the folder."""
        try:
            note = self._read(move_id)
        except FileNotFoundError:
            return False
        return serves_one_host(self._folder) or not set(note.host_ids).isdisjoint(own_host_ids())

    def is_gone(self, move_id: str) -> bool:
        """Tell whether a move's QEMU has lost its socket, perhaps to another."""
        return (self._folder / move_id).exists() and self.monitor(move_id) is None

    def has_started(self, move_id: str) -> bool:
        """Tell whether a move's guest may have run here, whatever became of it since."""
        return (self._started / move_id).exists()

    def mark_started(self, move_id: str) -> None:
        """Note that durably, for a source that does not get the answer."""
        self._started.mkdir(exist_ok=True)
        (self._started / move_id).touch()
        sync_folder(self._started)

    def unmark_started(self, move_id: str) -> None:
        """Take that back, because QEMU could not start the guest."""
        (self._started / move_id).unlink(missing_ok=True)

    def finish(self, move_id: str) -> None:
        """Keep only the mark of a guest that was taken over."""
        self.mark_started(move_id)
        self.delete(move_id)
        for old in sorted(self._started.iterdir(), key=os.path.getmtime)[:-_STARTED_MAX]:
            old.unlink()

    def delete(self, move_id: str) -> None:
        """Forget a move that has ended."""
        (self._folder / move_id).unlink(missing_ok=True)

    def _read(self, move_id: str) -> _ArrivalNote:
        return _ArrivalNote.model_validate_json((self._folder / move_id).read_text())


def _write(path: Path, note: BaseModel) -> None:
    new = path.with_name(f"{path.name}~")
    try:
        path.parent.mkdir(exist_ok=True)
        with open(new, "w", opener=private) as file:
            file.write(note.model_dump_json())
            file.flush()
            os.fsync(file.fileno())
        new.replace(path)
        sync_folder(path.parent)
    except OSError as error:
        raise MoveError(f"{path}: {error.strerror}") from error
