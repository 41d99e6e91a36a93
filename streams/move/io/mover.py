"""Moves images to nodes of other regions, and takes theirs in.

The target asks for a few extents ahead and says what it holds there; the source answers. So the
target bounds what is under way. A move that a break interrupts goes on where it was; after a
restart of either end the same order finds what is on the target's disk.
"""

import asyncio
import contextlib
import time
import uuid
from collections.abc import Callable, Collection, Coroutine
from pathlib import Path
from typing import Any, Final

from schemas.errors import DwcpError, InvalidChangeError, MoveError
from schemas.ids import NAME_SUFFIX
from schemas.registry import Record
from streams.move import status
from streams.move.io import qmp
from streams.move.io.files import SourceImage, path_below
from streams.move.io.guest_notes import Note, read_notes
from streams.move.io.guests import SendingGuest
from streams.move.io.receiving import Halves, MoveReceiver
from streams.move.io.sending import MoveLink, SendingMove
from streams.move.status import MoveOrder, MoveStatus

MOVES_MAX: Final = 100  # that wait, and that are remembered


class Mover:
    """All moves of a node; those outwards one after the other.

    Args:
        folder: Images are read and written below it; None: nothing is moved.
        peers: Other regions.
    """

    def __init__(self, folder: Path | None, peers: Collection[str]) -> None:
        self._folder = folder
        self._peers = peers
        self._halves = Halves(folder)
        self._links: dict[tuple[str, str], MoveLink] = {}
        self._came = asyncio.Event()
        self._moves: dict[str, MoveStatus] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._sending: dict[str, SendingMove] = {}
        self._undoing: dict[Path, asyncio.Task[str]] = {}  # by monitor
        self._turn = asyncio.Lock()

    def start(self, order: MoveOrder) -> MoveStatus:
        """Begin to move an image; the same order again returns the move that is under way.

        Raises:
            InvalidChangeError: Path or region are wrong.
            MoveError: Too many wait.
        """
        if self._folder is None:
            raise InvalidChangeError("move.folder", None, "set it in this node's configuration")
        if order.to not in self._peers:
            known = ", ".join(sorted(self._peers)) or "there are none"
            raise InvalidChangeError("to", order.to, f"name one of the peers: {known}")
        path = path_below(self._folder, order.path)
        for found in self._moves.values():
            if found.order == order and found.state not in status.ENDED:
                return found
        if len(self._tasks) >= MOVES_MAX:
            raise MoveError(f"{MOVES_MAX} moves are queued: try later")
        for old in [m for m in self._moves.values() if m.state in status.ENDED][: -MOVES_MAX + 1]:
            del self._moves[old.id]
        move = MoveStatus(uuid.uuid4().hex[:12], order)
        self._begin(
            move, self._move_guest(move) if path.is_socket() else self._move_image(move, path)
        )
        return move

    def resume(self) -> None:
        """Go on with guests that were on their way when the node ended; once, at its start."""
        for move_id, note in read_notes(self._folder) if self._folder is not None else ():
            move = MoveStatus(move_id, note.order, is_given=note.is_given)
            self._begin(move, self._move_guest(move, note))

    def _begin(self, move: MoveStatus, work: Coroutine[Any, Any, None]) -> None:
        self._moves[move.id] = move
        self._tasks[move.id] = asyncio.ensure_future(self._run(move, work))

    async def cancel(self, move_id: str) -> MoveStatus:
        """End a move; what has arrived stays there, hidden, for the next try.

        Raises:
            InvalidChangeError: There is no such move.
            MoveError: It is a guest that may run there already.
        """
        if move_id not in self._moves:
            raise InvalidChangeError("id", move_id, "there is no such move")
        if self._moves[move_id].is_given:
            raise MoveError(
                "the guest was handed over: it will run at the target, or resume here automatically"
            )
        if (task := self._tasks.get(move_id)) is not None:
            task.cancel()
            await asyncio.wait((task,))
        return self._moves[move_id]

    def to_json(self) -> list[dict[str, Any]]:
        """Return the moves that are remembered, the oldest first."""
        for move_id, sending in self._sending.items():
            self._moves[move_id].remaining_s = sending.remaining_s()
        return [move.to_json() for move in self._moves.values()]

    def open_link(self, peer: str, node: str, submit: Callable[[bytes], None]) -> MoveLink:
        """Note that a session is open; it must be closed by `close_link`."""
        link = self._links[peer, node] = MoveLink(node, submit)
        self._came.set()
        return link

    def close_link(self, peer: str, link: MoveLink) -> None:
        """Note that a session has ended."""
        link.close()
        if self._links.get((peer, link.node)) is link:
            del self._links[peer, link.node]

    def receive(self, answer: Callable[[Record], None]) -> MoveReceiver:
        """Return who takes in what a session brings."""
        return MoveReceiver(self._halves, answer)

    async def close(self) -> None:
        """End all moves; after the links."""
        for running in (self._tasks, self._undoing):  # the next start finishes an undo
            tasks = [*running.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await self._halves.close()

    async def _run(self, move: MoveStatus, work: Coroutine[Any, Any, None]) -> None:
        began_s = time.monotonic()
        try:
            async with self._turn:
                began_s = time.monotonic()
                await work
            move.state, move.reason = status.DONE, ""
        except (DwcpError, OSError) as error:
            move.state, move.reason = status.FAILED, str(error)
        except asyncio.CancelledError:
            move.state, move.reason = status.CANCELLED, ""
            raise
        finally:
            work.close()  # where its turn never came
            move.duration_s = round(time.monotonic() - began_s, 3)
            move.remaining_s = 0.0 if move.state == status.DONE else None
            self._sending.pop(move.id, None)
            del self._tasks[move.id]

    async def _move_image(self, move: MoveStatus, path: Path) -> None:
        with contextlib.closing(SourceImage(path)) as image:
            sending = self._sending[move.id] = SendingMove(move, image)
            while not await sending.ship(await self._link(move)):
                move.breaks += 1

    async def _move_guest(self, move: MoveStatus, note: Note | None = None) -> None:
        assert self._folder is not None, "a guest of that folder"
        guest = SendingGuest(move, self._folder, note)
        if guest.path in self._undoing:
            raise MoveError("the guest's last move is still being undone: free its monitor")
        if note is not None and not note.is_given:
            raise MoveError(f"this node was restarted; {await self._undo(guest)}")
        try:
            while not await guest.ship(await self._link(move)):
                move.breaks += 1
        except BaseException as error:
            if not move.is_given:
                outcome = await self._undo(guest)
                if isinstance(error, Exception):
                    raise MoveError(f"{error}; {outcome}") from error
            raise

    async def _undo(self, guest: SendingGuest) -> str:
        """Say what became of a guest that stays. A busy monitor must not hold up other moves."""
        undoing = self._undoing[guest.path] = asyncio.ensure_future(guest.undo())
        undoing.add_done_callback(lambda _: self._undoing.pop(guest.path))
        await asyncio.wait((undoing,), timeout=qmp.ANSWER_S)
        if not undoing.done():
            return "the guest gets its run state back once its monitor answers"
        return undoing.result()

    async def _link(self, move: MoveStatus) -> MoveLink:
        """Wait for a session with the node that the image goes to."""
        region, node = move.order.to, move.order.node
        while True:
            there = [link for (to, _), link in self._links.items() if to == region]
            found = [
                link
                for link in there
                if node in ("", link.node) or link.node.startswith(node + NAME_SUFFIX)
            ]
            if len(found) > 1:
                names = ", ".join(sorted(link.node for link in found))
                raise MoveError(f"{region} has several nodes, choose one: {names}")
            if found:
                move.reason = ""
                return found[0]
            move.state, move.reason = status.WAITING, f"{node or region} is not connected"
            self._came.clear()
            await self._came.wait()
