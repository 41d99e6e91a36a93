"""All guests that come to this node. They outlive the sessions that bring them."""

import asyncio
import contextlib
import re
import time
from collections import deque
from collections.abc import Collection, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeVar

import structlog

from connectors.retries import Retries
from schemas.errors import DwcpError, MoveError
from schemas.registry import Record
from streams.move.host.notes import ArrivalNotes
from streams.move.host.paths import path_below, target_folder
from streams.move.host.qmp import GuestGoneError, Monitor, insist
from streams.move.host.sockets import Socket
from streams.move.link.session import Answer
from streams.move.link.tunnel import OUTAGE_S, TunnelExit
from streams.move.model.messages import Handover, Resumed, from_body, to_body
from streams.move.target.arrival import Arrival
from streams.move.target.takeover import take_over

log = structlog.get_logger(__name__)

T = TypeVar("T")

ARRIVING_MAX: Final = 32
_REMEMBERED_MAX: Final = 1_000
_MOVE_ID: Final = re.compile(r"[0-9a-f]{1,16}")  # it names a file, and QEMU's nodes
_HALF: Final = ("inmigrate",)
_NEVER_STARTED: Final = ("inmigrate", "paused")


@dataclass
class _Active:
    arrival: Arrival
    task: asyncio.Task[None]
    session: object
    expiry: asyncio.TimerHandle | None = None


class Arrivals:
    """Takes the units of guests. A QEMU that has a whole guest is ended only on the source's word.

    Args:
        folder: `move.folder`.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._active: dict[str, _Active] = {}
        self._admitted: deque[str] = deque(maxlen=_REMEMBERED_MAX)
        self._tasks: set[asyncio.Task[None]] = set()
        self._errors: dict[str, str] = {}  # for a source that was cut off when they happened
        self._resumed_s: dict[str, float | None] = {}

    def resume(self) -> None:
        """End the QEMUs that had half a guest when this node ended."""
        for move_id in ArrivalNotes(self._folder).move_ids() if self._folder else ():
            self._start(self._discard(move_id, _HALF, may_be_given=True))

    def attach(self, unit: Record, session: object, answer: Answer) -> None:
        """Begin a guest's move, or continue it in this session."""
        move_id = unit["move"]
        if (active := self._active.get(move_id)) is not None:
            active.session = session
            if active.expiry is not None:
                active.expiry.cancel()
                active.expiry = None
            active.arrival.tunnel.attach(unit, answer)
            return
        try:
            arrival = self._admit(unit, answer)
        except DwcpError as error:
            answer(error=str(error))
        else:
            self._admitted.append(move_id)
            task = self._start(self._run(move_id, arrival))
            self._active[move_id] = _Active(arrival, task, session)

    def put(self, unit: Record) -> None:
        """Take a `message`. If its move has failed, the source will hear of that."""
        if (active := self._active.get(unit["move"])) is not None:
            active.arrival.tunnel.put(unit)

    def has_move(self, move_id: str) -> bool:
        """Tell whether this node can answer for a move's guest."""
        if move_id in self._admitted:
            return True
        if self._folder is None or not _MOVE_ID.fullmatch(move_id):
            return False
        notes = ArrivalNotes(self._folder)
        return notes.is_own(move_id) or notes.has_started(move_id)

    def detach(self, session: object) -> None:
        """Give the sources of a session that has ended some time to come back."""
        for move_id, active in self._active.items():
            if active.session is session:
                loop = asyncio.get_running_loop()
                reason = f"the link was down for {OUTAGE_S:g} s"
                active.expiry = loop.call_later(OUTAGE_S, self._give_up, move_id, reason)

    def withdraw(self, move_id: str, answer: Answer) -> None:
        """Take the source's word that a guest stays there."""

        async def discard(ending: asyncio.Task[None] | None) -> None:
            if ending is not None:
                await asyncio.wait((ending,))
            await self._discard(move_id, _NEVER_STARTED)
            answer(is_done=True)

        self._start(discard(self._stop(move_id)))

    async def go(self, unit: Record, answer: Answer) -> None:
        """Start a loaded guest. Raises `DwcpError` only if it will never run here."""
        move_id = unit["move"]
        folder = target_folder(self._folder)
        _require_id(move_id)
        notes = ArrivalNotes(folder)
        if move_id not in self._resumed_s:
            was_running = from_body(Handover, unit["body"]).was_running
            path = path_below(folder, unit["path"])
            has_resumed = await take_over(path, notes, move_id, was_running=was_running)
            _remember(self._resumed_s, move_id, time.monotonic() if has_resumed else None)
        resumed_s = self._resumed_s.get(move_id)
        ago_s = None if resumed_s is None else time.monotonic() - resumed_s
        answer(is_done=True, held=to_body(Resumed(ago_s=ago_s)))
        with contextlib.suppress(OSError):  # an error now would start the source's guest too
            notes.finish(move_id)

    async def close(self) -> None:
        """Stop all work. The next start ends the QEMUs that have half a guest."""
        for move_id in [*self._active]:
            self._stop(move_id)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _admit(self, unit: Record, answer: Answer) -> Arrival:
        move_id = unit["move"]
        if move_id in self._errors or unit["size_bytes"]:
            raise MoveError(self._errors.get(move_id, "the node was restarted"))
        _require_id(move_id)
        folder = target_folder(self._folder)
        path = path_below(folder, unit["path"])
        for other_id, other in [*self._active.items()]:
            if other.arrival.path != path:
                continue
            if other.expiry is None or ArrivalNotes(folder).monitor(other_id) is not None:
                raise MoveError(f"another guest is moving into {unit['path']}: start another QEMU")
            # It is cut off and has put nothing into this QEMU. Its source may have forgotten it.
            self._give_up(other_id, "another move took the waiting QEMU")
        if len(self._active) >= ARRIVING_MAX:
            raise MoveError(f"{ARRIVING_MAX} guests are already arriving: try later")
        return Arrival(move_id, folder, path, TunnelExit(answer))

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            # The move's note stays, so the node's next start tries again.
            Retries("move.not_discarded", is_optional=True).note_occasion(error)

    def _forget(self, move_id: str) -> _Active | None:
        active = self._active.pop(move_id, None)
        if active is not None and active.expiry is not None:
            active.expiry.cancel()
        return active

    def _stop(self, move_id: str) -> asyncio.Task[None] | None:
        if (active := self._forget(move_id)) is None:
            return None
        active.task.cancel()
        return active.task

    def _give_up(self, move_id: str, reason: str) -> None:
        _remember(self._errors, move_id, reason)
        self._stop(move_id)
        self._start(self._discard(move_id, _HALF))

    async def _run(self, move_id: str, arrival: Arrival) -> None:
        try:
            await arrival.run()
        except Exception as error:  # noqa: BLE001 - whatever it is, a paused guest waits for it
            reason = str(error) or repr(error)
            log.warning("move.failed", path=str(arrival.path), error=reason)
            _remember(self._errors, move_id, reason)
            arrival.tunnel.answer(error=reason)
            self._start(self._discard(move_id, _HALF))
        finally:
            self._forget(move_id)

    async def _discard(
        self, move_id: str, states: Collection[str], *, may_be_given: bool = False
    ) -> None:
        """End the QEMU that a move has changed, if it is in one of these run states.

        If the guest may be given, the note outlives its QEMU, so that `go` starts no other.
        """
        if self._folder is None or not _MOVE_ID.fullmatch(move_id):
            return
        notes = ArrivalNotes(self._folder)

        async def quit_qemu(qemu: Monitor) -> bool:
            """Return whether a `go` may still come."""
            state = await qemu.run_state()
            if state in states and notes.monitor(move_id) is not None:
                await qemu.ask("quit")
                return False
            return may_be_given or state == "paused"  # the node may have ended amid a `go`

        if (path := notes.monitor(move_id)) is not None:
            Socket.EXPORTS.beside(path).unlink(missing_ok=True)
            with contextlib.suppress(GuestGoneError):
                may_be_given = await insist(path, quit_qemu)
        if not may_be_given:
            notes.delete(move_id)


def _require_id(move_id: str) -> None:
    if not _MOVE_ID.fullmatch(move_id):
        raise MoveError(f"{move_id!r} is no id of a move")


def _remember(by_move: dict[str, T], move_id: str, value: T) -> None:
    by_move[move_id] = value
    if len(by_move) > _REMEMBERED_MAX:
        del by_move[next(iter(by_move))]
