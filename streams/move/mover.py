"""All moves of a node: takes orders, runs them side by side, and remembers how they ended.

A move waits only for what it needs: its link, the earlier moves that it depends on, and room at
its target node.
"""

import asyncio
import contextlib
import time
import uuid
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Hashable
from pathlib import Path
from typing import Any, Final
from weakref import WeakValueDictionary

from connectors.retries import describe
from schemas.errors import DwcpError, InvalidChangeError, MoveError
from schemas.registry import Record
from streams.links.questions import AskCapacity, Question, unknown_capacity
from streams.move import status
from streams.move.host import qmp
from streams.move.host.notes import WITHDRAWALS, Note, read_notes
from streams.move.host.paths import path_below
from streams.move.images.files import SourceImage
from streams.move.images.receiving import Halves
from streams.move.images.sending import SendingMove
from streams.move.link.session import MoveLink
from streams.move.link.sessions import Sessions
from streams.move.model.phases import Phase
from streams.move.monitoring import MoveTally
from streams.move.receiver import MoveReceiver
from streams.move.source.departure import Departure
from streams.move.source.ordering import Line, Place
from streams.move.source.withdrawal import resume_withdrawal
from streams.move.status import Move, MoveOptions, MoveOrder, MoveStatus, NodeMoves
from streams.move.target.arrivals import Arrivals

MOVES_MAX: Final = 100  # that have not ended, and that are remembered
PARALLEL_MAX: Final = 8  # to one node


class Mover:
    """Sends and receives.

    Args:
        folder: Images are read and written below it; None: nothing is moved.
        peers: Other regions.
        ask_capacity: Tells a dry run what its link can carry.
    """

    def __init__(
        self,
        folder: Path | None,
        peers: Collection[str],
        ask_capacity: AskCapacity = unknown_capacity,
    ) -> None:
        self._ask_capacity = ask_capacity
        self._folder = folder
        self._peers = peers
        self._halves = Halves(folder)
        self._arrivals = Arrivals(folder)
        self._sessions = Sessions()
        self._line = Line()
        self._tally = MoveTally()
        self._moves: dict[str, MoveStatus] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._sending: dict[str, SendingMove] = {}
        self._undoing: dict[Path, asyncio.Task[str]] = {}  # by monitor
        self._withdrawing: dict[str, asyncio.Task[None]] = {}
        self._turns: WeakValueDictionary[Hashable, asyncio.Semaphore] = WeakValueDictionary()
        self._began_s: dict[str, float] = {}

    def start(self, order: MoveOrder, options: MoveOptions = MoveOptions()) -> MoveStatus:  # noqa: B008 - it cannot change
        """Begin a move; the same order again returns the move that is under way.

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
        try:
            is_guest = path.is_socket()
        except OSError as error:
            remedy = f"name a file that this node can read ({error.strerror})"
            raise InvalidChangeError("path", order.path, remedy) from error
        for found in self._moves.values():
            is_same = found.order == order and found.options.dry_run == options.dry_run
            if is_same and found.state not in status.ENDED:
                if options.slow_down and not found.options.slow_down:
                    remedy = f"the move {found.id} runs without it: cancel that first"
                    raise InvalidChangeError("slow_down", options.slow_down, remedy)
                if found.options.skip_holes and not options.skip_holes:
                    remedy = f"the move {found.id} runs with it, and will have no SHA-256"
                    raise InvalidChangeError("skip_holes", options.skip_holes, remedy)
                return found
        if len(self._tasks) >= MOVES_MAX:
            raise MoveError(f"{MOVES_MAX} moves are queued: try later")
        settled = [m for m in self._moves.values() if m.state in status.ENDED and not m.is_in_doubt]
        for old in settled[: -MOVES_MAX + 1]:
            del self._moves[old.id]
        move = MoveStatus(uuid.uuid4().hex[:12], order, options=options)
        self._begin(move, self._move_guest(move) if is_guest else self._move_image(move, path))
        return move

    def resume(self) -> None:
        """Go on with guests that were on their way when the node ended; once, at its start."""
        self._arrivals.resume()
        if (folder := self._folder) is None:
            return
        for move_id, note in read_notes(folder):
            move = MoveStatus(move_id, note.order, is_given=note.is_given)
            self._begin(move, self._move_guest(move, note))
        for move_id, note in read_notes(folder, WITHDRAWALS):
            if move_id not in self._moves:  # else its undo is unfinished, and withdraws it again
                work = resume_withdrawal(folder, move_id, note, self._sessions)
                self._start_withdrawal(move_id, work)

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

    def to_json(self) -> list[Move]:
        """Return `statuses` as JSON values."""
        return [move.to_json() for move in self.statuses()]

    def summary(self) -> NodeMoves:
        """Return the `moves` of the node's status."""
        return self._tally.summary(self.statuses())

    def statuses(self) -> list[MoveStatus]:
        """Return the moves that are remembered, the oldest first."""
        for move_id, sending in self._sending.items():
            sending.note_progress()
            self._moves[move_id].remaining_s = sending.remaining_s()
        for move_id, began_s in self._began_s.items():
            self._moves[move_id].duration_s = round(time.monotonic() - began_s, 3)
        return list(self._moves.values())

    def open_link(self, peer: str, node: str, submit: Callable[[bytes], None]) -> MoveLink:
        """Note that a session is open; it must be closed by `close_link`."""
        link = MoveLink(node, submit)
        self._sessions.add(peer, link)
        return link

    def close_link(self, peer: str, link: MoveLink) -> None:
        """Note that a session has ended."""
        link.close()
        self._sessions.remove(peer, link)

    def receive(self, answer: Callable[[Record], None]) -> MoveReceiver:
        """Return who takes in what a session brings."""
        return MoveReceiver(self._halves, self._arrivals, answer)

    async def close(self) -> None:
        """End all moves; after the links."""
        # The next start finishes an undo.
        for running in (self._tasks, self._undoing, self._withdrawing):
            tasks = [*running.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await self._arrivals.close()
        await self._halves.close()

    async def _run(self, move: MoveStatus, work: Coroutine[Any, Any, None]) -> None:
        self._began_s[move.id] = time.monotonic()
        try:
            await work
            if move.options.dry_run:
                await self._estimate(move)
            move.state, move.reason = status.DONE, ""
        except (DwcpError, OSError) as error:
            move.state, move.reason = status.FAILED, str(error)
        except asyncio.CancelledError:
            move.state, move.reason = status.CANCELLED, ""
            raise
        except Exception as error:  # or the move would seem to run for ever
            move.state = status.FAILED
            move.reason = describe(error)
            raise
        finally:
            move.duration_s = round(time.monotonic() - self._began_s.pop(move.id), 3)
            move.remaining_s = 0.0 if move.state == status.DONE else None
            self._sending.pop(move.id, None)
            del self._tasks[move.id]
            self._tally.note_end(move)

    async def _estimate(self, move: MoveStatus) -> None:
        answer = await self._ask_capacity(move.order.to, Question(transfer_bytes=move.size_bytes))
        if answer.capacity is not None and answer.capacity.is_limit:
            move.transfer_s = round(move.size_bytes / answer.capacity.bytes_s, 1)
        if answer.obstacle:
            move.warnings.append(f"the link was not measured now: {answer.obstacle}")

    def _turn(self, needed: Hashable, places: int = 1) -> asyncio.Semaphore:
        return self._turns.setdefault(needed, asyncio.Semaphore(places))

    @contextlib.asynccontextmanager
    async def _admitted(self, move: MoveStatus, path: Path) -> AsyncIterator[None]:
        """Wait for the target, and for the move's turn."""
        assert self._folder is not None, "a path in that folder"
        if move.options.dry_run:
            await self._sessions.reach(move)
            yield
            return
        place = Place(move.order, path, self._folder.resolve() / move.order.destination)
        with self._line.joined(place):
            await place.describe()
            link = await self._sessions.reach(move)
            await self._line.wait_for_earlier(place, link)
            async with self._turn((move.order.to, link.node), PARALLEL_MAX):
                self._began_s[move.id] = time.monotonic()
                yield

    async def _move_image(self, move: MoveStatus, path: Path) -> None:
        with contextlib.closing(SourceImage(path)) as image:  # a wrong name fails at once
            move.size_bytes = image.size_bytes
        async with self._admitted(move, path):
            with contextlib.closing(SourceImage(path)) as image:
                sending = self._sending[move.id] = SendingMove(move, image)
                if move.options.dry_run:
                    await sending.check(await self._sessions.reach(move))
                    return
                while not await sending.ship(await self._sessions.reach(move)):
                    move.breaks += 1

    async def _move_guest(self, move: MoveStatus, note: Note | None = None) -> None:
        assert self._folder is not None, "a guest of that folder"
        guest = Departure(move, self._folder, self._sessions, note)
        if move.options.dry_run and self._turn(guest.path).locked():
            raise MoveError("the guest is moving already")
        admitted = self._admitted(move, guest.path) if note is None else contextlib.nullcontext()
        async with admitted, self._turn(guest.path):
            if guest.path in self._undoing:
                raise MoveError("the guest's last move is still being undone: free its monitor")
            try:
                await guest.run()
            except BaseException as error:
                if guest.phase is Phase.UNDO:
                    self._withdraw(move, guest)
                    outcome = await self._undo(guest)
                    if isinstance(error, Exception):
                        raise MoveError(f"{error}; {outcome}") from error
                raise
            if move.options.dry_run:
                self._withdraw(move, guest)

    def _withdraw(self, move: MoveStatus, guest: Departure) -> None:
        self._start_withdrawal(move.id, guest.withdraw())

    def _start_withdrawal(self, move_id: str, work: Coroutine[Any, Any, None]) -> None:
        task = self._withdrawing[move_id] = asyncio.ensure_future(work)
        task.add_done_callback(lambda _: self._withdrawing.pop(move_id))

    async def _undo(self, guest: Departure) -> str:
        """Say what became of a guest that stays. A busy monitor must not hold up other moves."""
        undoing = self._undoing[guest.path] = asyncio.ensure_future(guest.undo())
        undoing.add_done_callback(lambda _: self._undoing.pop(guest.path))
        await asyncio.wait((undoing,), timeout=qmp.ANSWER_S)
        if not undoing.done():
            return "the guest gets its run state back once its monitor answers"
        return undoing.result()
