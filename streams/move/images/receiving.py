"""The target's end of an image's move."""

import asyncio
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from schemas.errors import (
    InvalidChangeError,
    MoveError,
)
from schemas.registry import Record
from streams.move.host.paths import path_below, target_folder
from streams.move.host.qcow2 import missing_backing_file
from streams.move.host.tasks import in_thread
from streams.move.images.files import HalfImage
from streams.move.link.session import Answer
from streams.move.model.messages import Receipt, to_body

log = structlog.get_logger(__name__)

AHEAD: Final = 8  # extents that are asked for and not written yet
INCOMING_MAX: Final = 16  # images into this node; each may have so many extents in memory


@dataclass(eq=False)
class Incoming:
    """One move within one session.

    Attributes:
        units: That have come; None: the session has ended.
        is_left: Nothing more will come: whoever wants the same image waits for `ended`.
    """

    move: str
    units: "asyncio.Queue[Record | None]" = field(default_factory=asyncio.Queue)
    asked: int = 0
    is_left: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Halves:
    """Images on their way into this node, by path; one outlives the session that brought it.

    Args:
        folder: Where they go; None: nowhere.

    Attributes:
        places: An image holds one while it is received.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self.places = asyncio.Semaphore(INCOMING_MAX)
        self._busy: dict[Path, Incoming] = {}
        self._left: dict[Path, tuple[str, HalfImage]] = {}

    @property
    def folder(self) -> Path:
        """`move.folder`; raises `MoveError` if it is not set."""
        return target_folder(self._folder)

    def path_of(self, name: str) -> Path:
        """Return the path of an image or a monitor; see `path_below`."""
        return path_below(self.folder, name)

    async def open(self, begin: Record, incoming: Incoming) -> tuple[Path, HalfImage]:
        """Return an image, as far as it is here; `leave` gives it back.

        Raises:
            DwcpError: It cannot be taken.
        """
        path = self.path_of(begin["path"])
        while (other := self._busy.get(path)) is not None:
            if not other.is_left:
                raise MoveError(f"another move writes {begin['path']}")
            await other.ended.wait()
        self._busy[path] = incoming
        move, half = self._left.pop(path, ("", None))
        try:
            if half is not None and move != begin["move"]:
                half.close()
                half = None
            if half is None:
                sizes = begin["size_bytes"], begin["disk_bytes"]
                half = await in_thread(HalfImage, path, *sizes)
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


async def receive_image(halves: Halves, begin: Record, incoming: Incoming, answer: Answer) -> None:
    """Write an image, until it is whole or nothing more comes."""
    if begin["size_bytes"] < 0:
        raise InvalidChangeError("size_bytes", begin["size_bytes"], "send 0 or more")
    path, half = await halves.open(begin, incoming)
    is_over = True
    try:
        while True:
            first = max(incoming.asked, half.next_index)
            for index in range(first, min(half.next_index + AHEAD, half.count)):
                answer(index=index, held=await in_thread(half.hashes, index))
            unit = await incoming.units.get()
            if unit is None or unit["kind"] == "abort":
                # `end` only follows an extent, so a move that lacks nothing else begins anew.
                is_over = unit is not None or half.next_index == half.count
                return
            if unit["kind"] == "end":
                await in_thread(half.finish, unit["body"])
                answer(is_done=True, held=await in_thread(_receipt, path))
                return
            if unit["index"] != half.next_index:
                raise MoveError(f"extent {unit['index']} came, not {half.next_index}")
            if unit["kind"] in ("holes", "skip"):
                is_hashed = unit["kind"] == "holes"
                await in_thread(partial(half.skip, unit["size_bytes"], is_hashed=is_hashed))
            else:
                await in_thread(half.write, unit["body"])
    finally:
        halves.leave(path, half, is_over=is_over)


def _receipt(path: Path) -> bytes:
    missing = missing_backing_file(path)
    if missing is not None:
        log.warning("move.backing_file_missing", path=str(path), backing_file=missing)
    return to_body(Receipt(missing_backing_file=missing))
