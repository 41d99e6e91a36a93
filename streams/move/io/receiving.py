"""The target's end of moves."""

import asyncio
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
from streams.move.io.files import HalfImage, path_below
from streams.move.io.guests import ReceivingGuest
from streams.move.io.sending import in_thread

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
    kind: str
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
        self._busy: dict[Path, _Incoming] = {}
        self._left: dict[Path, tuple[str, HalfImage]] = {}

    def path_of(self, name: str) -> Path:
        """Return the path of an image or a monitor; see `path_below`."""
        if self._folder is None:
            raise MoveError("move.folder is not set at the target")
        return path_below(self._folder, name)

    async def open(self, begin: Record, incoming: _Incoming) -> tuple[Path, HalfImage]:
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
                make = partial(HalfImage, path, *sizes, in_place=begin["kind"] == "disk")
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
            incoming = self._moves[unit["move"]] = _Incoming(unit["move"], unit["kind"])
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
        ran = self._halves.guests
        guest = ReceivingGuest(self._halves.path_of(begin["path"]), answer)
        if begin["move"] in ran:  # the answer was lost
            answer(is_done=True)
        elif begin["kind"] == "go" or await guest.take(incoming.units):
            await guest.go()
            ran.append(begin["move"])

    async def _write(self, begin: Record, incoming: _Incoming, answer: Callable[..., None]) -> None:
        """Write an image, until it is whole or nothing more comes."""
        if begin["size_bytes"] < 0:
            raise InvalidChangeError("size_bytes", begin["size_bytes"], "send 0 or more")
        if begin["kind"] == "disk" and all(one.kind != "guest" for one in self._moves.values()):
            raise MoveError(f"no QEMU waits for a guest with the disk {begin['path']}")
        path, half = await self._halves.open(begin, incoming)
        is_over = True
        try:
            asked = half.next_index
            while True:
                for index in range(asked, min(half.next_index + AHEAD, half.count)):
                    answer(index=index, held=await in_thread(half.hashes, index))
                    asked = index + 1
                unit = await incoming.units.get()
                if unit is None or unit["kind"] == "abort":
                    is_over = unit is not None
                    return
                if unit["kind"] == "end":
                    await in_thread(half.finish, unit["body"])
                    answer(is_done=True)
                    return
                if unit["index"] != half.next_index:
                    raise MoveError(f"extent {unit['index']} came, not {half.next_index}")
                await in_thread(half.write, unit["body"])
        finally:
            self._halves.leave(path, half, is_over=is_over)
