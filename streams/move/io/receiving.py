"""The target's end of moves."""

import asyncio
import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog

from schemas.errors import (
    DwcpError,
    EventError,
    InvalidChangeError,
    MalformedMessageError,
    MoveError,
    UnexpectedMessageError,
)
from schemas.registry import Record, decode_bare
from streams.move.io.arrival import ReceivingGuest, WaitingDisks, take_over
from streams.move.io.files import HalfImage, path_below
from streams.move.io.qcow2 import missing_backing_file
from streams.move.io.sending import in_thread
from streams.move.messages import Handover, Receipt, from_body, to_body

log = structlog.get_logger(__name__)

AHEAD: Final = 8  # extents that are asked for and not written yet
GUESTS_MAX: Final = 1_000
INCOMING_MAX: Final = 8  # moves into this node; each may have so many extents in memory
_EMPTY: Final[Record] = {"index": 0, "held": b"", "is_done": False, "error": ""}


@dataclass(eq=False)
class _Incoming:
    """One move within one session.

    Attributes:
        units: That have come; None: the session has ended.
        is_left: Nothing more will come: whoever wants the same image waits for `ended`.
    """

    move: str
    guest: ReceivingGuest | None = None
    units: "asyncio.Queue[Record | None]" = field(default_factory=asyncio.Queue)
    asked: int = 0
    is_left: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Halves:
    """Images on their way into this node, by path; one outlives the session that brought it.

    Args:
        folder: Where they go; None: nowhere.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self.guests = deque[str](maxlen=GUESTS_MAX)  # moves of those that have run here
        self.paused_guests = deque[str](maxlen=GUESTS_MAX)  # for a `go` without `Handover`
        self._busy: dict[Path, _Incoming] = {}
        self._left: dict[Path, tuple[str, HalfImage]] = {}

    @property
    def folder(self) -> Path:
        """`move.folder`; raises `MoveError` if it is not set."""
        if self._folder is None:
            raise MoveError("move.folder is not set at the target")
        return self._folder

    def path_of(self, name: str) -> Path:
        """Return the path of an image or a monitor; see `path_below`."""
        return path_below(self.folder, name)

    async def open(
        self, begin: Record, incoming: _Incoming, disk: int | None = None
    ) -> tuple[Path, HalfImage]:
        """Return an image, as far as it is here; `leave` gives it back.

        Raises:
            DwcpError: It cannot be taken.
        """
        path = self.path_of(begin["path"])
        while (other := self._busy.get(path)) is not None:
            if not other.is_left:
                raise MoveError(f"another move writes {begin['path']}")
            await other.ended.wait()
        if len(self._busy) >= INCOMING_MAX:
            raise MoveError(f"{INCOMING_MAX} images are already being received: try later")
        self._busy[path] = incoming
        move, half = self._left.pop(path, ("", None))
        try:
            if half is not None and move != begin["move"]:
                half.close()
                half = None
            if half is None:
                sizes = begin["size_bytes"], begin["disk_bytes"]
                make = partial(HalfImage, path, *sizes, disk=disk)
                half = await in_thread(make)
        except BaseException:
            del self._busy[path]
            raise
        return path, half

    def leave(self, path: Path, half: HalfImage, *, is_over: bool) -> None:
        """Keep an image for the next session, unless the move is over."""
        incoming = self._busy.pop(path)
        if is_over:
            half.close()
        else:
            self._left[path] = incoming.move, half
            if len(self._left) > INCOMING_MAX:  # its source never came back
                self._left.pop(next(iter(self._left)))[1].close()

    async def close(self) -> None:
        """Wait for what is being written, and close all files."""
        for incoming in [*self._busy.values()]:
            await incoming.ended.wait()
        while self._left:
            self._left.popitem()[1][1].close()


class MoveReceiver:
    """Takes in what one session brings.

    Args:
        halves: Of the node.
        answer: Sends a `MoveAnswer`.
    """

    def __init__(self, halves: Halves, answer: Callable[[Record], None]) -> None:
        self._halves = halves
        self._answer = answer
        self._moves: dict[str, _Incoming] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def on_unit(self, payload: bytes) -> None:
        """Take a `MoveUnit`.

        Raises:
            ProtocolError: Nobody asked for it.
        """
        try:
            unit = decode_bare("MoveUnit", payload)
        except EventError as error:
            raise MalformedMessageError(f"MoveUnit: {error}") from error
        incoming = self._moves.get(unit["move"])
        if unit["kind"] in ("begin", "disk", "guest", "go") and incoming is None:
            incoming = self._moves[unit["move"]] = _Incoming(unit["move"])
            task = asyncio.ensure_future(self._take(unit, incoming))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        elif incoming is not None:  # else it has failed, and the source will hear of it
            if unit["kind"] == "extent" and unit["index"] >= incoming.asked:
                raise UnexpectedMessageError(f"extent {unit['index']} was not asked for")
            incoming.is_left |= unit["kind"] == "abort"
            incoming.units.put_nowait(unit)

    def close(self) -> None:
        """The session has ended."""
        for incoming in self._moves.values():
            incoming.is_left = True
            incoming.units.put_nowait(None)

    async def _take(self, begin: Record, incoming: _Incoming) -> None:
        move, kind = begin["move"], begin["kind"]

        def answer(**fields: Any) -> None:
            incoming.asked = max(incoming.asked, fields.get("index", -1) + 1)
            self._answer({"move": move} | _EMPTY | fields)

        try:
            if kind in ("begin", "disk"):
                await self._write(begin, incoming, answer)
            else:
                await self._take_guest(begin, incoming, answer)
            log.info("move.ended", path=begin["path"], kind=kind)
        except (DwcpError, OSError) as error:
            log.warning("move.failed", path=begin["path"], error=str(error))
            answer(error=str(error))
        finally:
            incoming.ended.set()
            del self._moves[move]

    async def _take_guest(
        self, begin: Record, incoming: _Incoming, answer: Callable[..., None]
    ) -> None:
        move = begin["move"]
        halves = self._halves
        go: Record | None = begin
        if begin["kind"] == "guest":
            incoming.guest = ReceivingGuest(halves.folder, incoming.units, answer)
            go = await incoming.guest.take(begin)
            if not incoming.guest.saved.was_running:
                halves.paused_guests.append(move)
        if go is None:  # it may come in the next session
            return
        if move not in halves.guests:  # else the answer was lost
            was_running = move not in halves.paused_guests
            if go["body"]:
                was_running = from_body(Handover, go["body"]).was_running
            await take_over(halves.path_of(begin["path"]), was_running=was_running)
            halves.guests.append(move)
        answer(is_done=True)

    def _waiting_disks(self, begin: Record) -> WaitingDisks:
        """Return the disks of the guest that a `disk` names. Older nodes send one, unnamed."""
        for other in self._moves.values():
            is_meant = begin["text"] in ("", other.move) and not other.is_left
            if is_meant and other.guest is not None and other.guest.disks is not None:
                return other.guest.disks
        raise MoveError(f"no QEMU waits for a guest with the disk {begin['path']}")

    async def _open(self, begin: Record, incoming: _Incoming) -> tuple[Path, HalfImage]:
        if begin["kind"] != "disk":
            return await self._halves.open(begin, incoming)
        # Not in a thread: the guest's move may end meanwhile, and close its descriptors.
        disk = self._waiting_disks(begin).open(self._halves.path_of(begin["path"]))
        try:
            return await self._halves.open(begin, incoming, disk)
        finally:
            os.close(disk)

    async def _write(self, begin: Record, incoming: _Incoming, answer: Callable[..., None]) -> None:
        """Write an image, until it is whole or nothing more comes."""
        if begin["size_bytes"] < 0:
            raise InvalidChangeError("size_bytes", begin["size_bytes"], "send 0 or more")
        is_disk = begin["kind"] == "disk"
        path, half = await self._open(begin, incoming)
        is_over = True
        try:
            asked = half.next_index
            while True:
                for index in range(asked, min(half.next_index + AHEAD, half.count)):
                    answer(index=index, held=await in_thread(half.hashes, index))
                    asked = index + 1
                unit = await incoming.units.get()
                if is_disk and incoming.is_left:  # a guest's move does not resume
                    return
                if unit is None or unit["kind"] == "abort":
                    is_over = unit is not None
                    return
                if unit["kind"] == "end":
                    await in_thread(half.finish, unit["body"])
                    answer(is_done=True, held=b"" if is_disk else await in_thread(_receipt, path))
                    return
                if unit["index"] != half.next_index:
                    raise MoveError(f"extent {unit['index']} came, not {half.next_index}")
                await in_thread(half.write, unit["body"])
        finally:
            self._halves.leave(path, half, is_over=is_over)


def _receipt(path: Path) -> bytes:
    missing = missing_backing_file(path)
    if missing is not None:  # a source before 0.5.0 does not show it
        log.warning("move.backing_file_missing", path=str(path), backing_file=missing)
    return to_body(Receipt(missing_backing_file=missing))
