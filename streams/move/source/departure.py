"""Takes one guest through the phases of its move; `model/phases.py` says why that is safe.

A move waits out a cut link while the guest runs, and continues where it was. It does not wait while
the guest is paused in `switchover`: the guest resumes here. Any other fault before the handover
fails the move, also a node, monitor or disk that stays silent. Once the copy has begun, a failure
ends the waiting QEMU.
"""

import asyncio
import contextlib
import time
from functools import partial
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move import status
from streams.move.host.notes import Journal, Note
from streams.move.host.paths import path_below
from streams.move.host.qmp import GuestGoneError, Monitor, insist, monitor
from streams.move.host.sockets import Socket
from streams.move.host.survey import survey_qemu
from streams.move.host.tasks import Tasks
from streams.move.link.session import Conversation, LinkBrokeError, MoveLink, RefusedError
from streams.move.link.sessions import Sessions
from streams.move.link.tunnel import Tunnel
from streams.move.model.disks import Survey, parse_disks
from streams.move.model.messages import BLOCK_BYTES, Handover, Resumed, from_body, to_body
from streams.move.model.phases import Event, Phase, advance
from streams.move.source.binding import Binding
from streams.move.source.memory import MemoryCopy, is_running
from streams.move.source.mirrors import Mirrors
from streams.move.source.progress import Progress
from streams.move.source.route import Route
from streams.move.source.undo import undo
from streams.move.source.withdrawal import withdraw
from streams.move.status import MoveStatus

HANDOVER_S: Final = 10.0  # it needs one round trip, so a longer one is in doubt
_WATCH_S: Final = 0.1
_BUSY_MONITOR_S: Final = 2.0
_LITTLE_S: Final = 0.05  # of the link


class Departure:
    """One guest on its way out.

    Args:
        move: Told of the progress.
        folder: `move.folder`.
        sessions: Lead to the target.
        note: Of a move that a restart interrupted.

    Attributes:
        path: Socket of the guest's monitor.
    """

    def __init__(
        self, move: MoveStatus, folder: Path, sessions: Sessions, note: Note | None = None
    ) -> None:
        self.path = path_below(folder, move.order.path)
        self.phase = move.phase = Phase.HANDOVER if note and note.is_given else Phase.CHECK
        self._move = move
        self._folder = folder
        self._sessions = sessions
        self._is_restarted = note is not None
        note = note or Note(order=move.order, has_migrated=False, statistics=())
        self._journal = Journal(folder, move.id, note)
        self._binding = Binding(move, sessions, self._journal)
        self._tasks = Tasks()
        self._mirrors = Mirrors(move.id, self.path, self._tasks)
        self._image_names: list[str] = []
        self._rtt_s = 0.0

    async def run(self) -> None:
        """Move the guest. If that ends in the phase `undo`, call `withdraw` and `undo`."""
        try:
            if self.phase is Phase.CHECK:
                await self._give_away()
            await self._finish_handover()
        except BaseException:
            self._advance(Event.INTERRUPTED)
            raise

    async def undo(self) -> str:
        """Take back the move's steps here, and say what became of the guest."""
        outcome = await undo(self.path, self._journal, is_restarted=self._is_restarted)
        self._advance(Event.FINISHED)
        return outcome

    async def withdraw(self) -> None:
        """Tell the target that the guest stays."""
        await withdraw(self._folder, self._move.id, self._journal.note, self._binding)

    def _advance(self, event: Event) -> None:
        self.phase = self._move.phase = advance(self.phase, event)
        self._move.is_given = self.phase in (Phase.HANDOVER, Phase.ARRIVED)

    async def _reconnect(self) -> MoveLink:
        self._move.breaks += 1
        self._require_patience()
        return await self._sessions.reach(self._move, self._binding.wait)

    def _require_patience(self) -> None:
        if advance(self.phase, Event.LINK_BROKE) is Phase.UNDO:
            raise LinkBrokeError("the link broke while the guest was paused")

    def _open_route(self, link: MoveLink) -> Route:
        self._binding.bind(link)
        tunnel = Tunnel(self._move)
        self._tasks.start(tunnel.run(link, self._reconnect))
        return Route(self._move, self.path, tunnel, self._mirrors, self._journal)

    async def _give_away(self) -> None:
        if self._is_restarted:
            raise MoveError("this node was restarted")
        route = self._open_route(await self._sessions.reach(self._move))
        await self._tasks.run(self._copy(route))
        # In this task and without a wait, so that no cancel is under way once it is written.
        if not self._move.options.dry_run:
            self._journal.record(is_given=True)
            self._advance(Event.FINISHED)

    async def _copy(self, route: Route) -> None:
        self._move.state = status.MOVING
        ours = await self._check(route)
        if self._move.options.dry_run:
            return
        progress = Progress(self._move, self._journal, self._mirrors, ours.memory_bytes or 0)
        self._advance(Event.FINISHED)
        await self._copy_disks(route, progress)
        self._advance(Event.FINISHED)
        async with monitor(self.path) as qemu:
            memory = MemoryCopy(qemu, self._journal, route)
            await memory.start(self.path, self._tasks, slow_down=self._move.options.slow_down)
            await memory.until_paused(progress)
            self._advance(Event.FINISHED)
            await self._switch_over(qemu, route, memory)

    async def _check(self, route: Route) -> Survey:
        Socket.MEMORY_OUT.require_room(self.path)
        async with monitor(self.path) as qemu:
            await is_running(qemu)  # refuses a guest in another migration
            if blockers := (await qemu.migration()).blockers:
                raise MoveError(f"QEMU cannot migrate this guest: {'; '.join(blockers)}")
            self._image_names = await _image_names(qemu)
            ours = await survey_qemu(qemu, self._folder)
        if not self._move.options.dry_run:
            self._journal.record()
        disk_bytes = await route.agree(ours)
        self._move.size_bytes = disk_bytes + (ours.memory_bytes or 0)
        return ours

    async def _copy_disks(self, route: Route, progress: Progress) -> None:
        """Leave the monitor free between looks, because this phase can take hours."""
        self._journal.record(has_mirrors=True)
        async with monitor(self.path) as qemu:
            if not await is_running(qemu):
                await qemu.activate_disks()
        await route.start_disks()
        while True:
            with route.unblocking():
                async with monitor(self.path) as qemu:
                    backlog = await progress.observe_disks(qemu)
            # A job becomes ready only at an instant without writes, which a busy guest never has.
            little_bytes = max(BLOCK_BYTES, route.window.bytes_s * _LITTLE_S)
            if backlog.is_ready or (backlog.is_swept and backlog.left_bytes < little_bytes):
                break
            await asyncio.sleep(_WATCH_S)
        await route.settle_disks()

    async def _switch_over(self, qemu: Monitor, route: Route, memory: MemoryCopy) -> None:
        if self._move.state == status.WAITING:
            self._require_patience()
        await route.finish_disks(qemu)
        await memory.finish()
        await route.finish()
        if await qemu.run_state() != "postmigrate":
            raise MoveError("QEMU took the guest back")
        if await _image_names(qemu) != self._image_names:
            raise MoveError("the guest got other disks during the move: move it again")
        self._rtt_s = route.window.least_rtt_s
        self._move.done_bytes = self._move.size_bytes

    async def _finish_handover(self) -> None:
        def note_delay() -> None:
            self._move.is_handover_slow = True

        timer = asyncio.get_running_loop().call_later(HANDOVER_S, note_delay)
        try:
            while self.phase is Phase.HANDOVER:
                wait = partial(self._binding.wait, on_strangers=self._end_if_resumed)
                await self._hand_over(await self._sessions.reach(self._move, wait))
        finally:
            timer.cancel()

    async def _hand_over(self, link: MoveLink) -> None:
        self._move.state = status.CHECKING
        handover = Handover(was_running=self._journal.note.was_running)
        with contextlib.closing(Conversation(link, self._move.id)) as target:
            target.send("go", path=self._move.order.destination, body=to_body(handover))
            try:
                answer = await target.answer(timeout_s=None)
            except LinkBrokeError:
                self._move.breaks += 1
                self._advance(Event.LINK_BROKE)
                return
            except RefusedError:
                if not self._binding.is_target(link):
                    self._binding.rule_out(link)
                    return
                self._take_back()
                raise
        self._move.pause_s = self._pause_s(answer["held"])
        with contextlib.suppress(GuestGoneError):
            await insist(self.path, partial(_quit_if_migrated, self._journal.note))
        self._journal.delete()
        self._advance(Event.FINISHED)

    async def _end_if_resumed(self) -> None:
        """Take an operator's `cont` as the word that the target is lost, or the move never ends."""
        try:
            async with asyncio.timeout(_BUSY_MONITOR_S), monitor(self.path) as qemu:
                is_resumed = await qemu.run_state() == "running"
                statistics = (await qemu.migration()).statistics
        except (MoveError, TimeoutError):
            return
        if is_resumed and statistics == self._journal.note.statistics:
            self._take_back()
            raise MoveError("the target node was replaced, and the guest was resumed by hand")

    def _take_back(self) -> None:
        self._advance(Event.REFUSED)  # also if the note cannot be written
        self._journal.record(is_given=False)

    def _pause_s(self, reply: bytes) -> float | None:
        """Return how long the guest was paused, measured by our clock alone."""
        note = self._journal.note
        ago_s = from_body(Resumed, reply).ago_s
        if note.stopped_at_s is None or ago_s is None:
            return None
        resumed_at_s = time.time() - ago_s - self._rtt_s / 2
        return round(resumed_at_s - note.stopped_at_s, 3)


async def _image_names(qemu: Monitor) -> list[str]:
    disks = parse_disks(await qemu.ask("query-block"))
    return [image.name for disk in disks for image in disk.images]


async def _quit_if_migrated(note: Note, qemu: Monitor) -> None:
    """End the guest's old QEMU, but not one that has taken its socket since."""
    migration = await qemu.migration()
    if migration.has_sent and note.statistics in (None, migration.statistics):
        await qemu.ask("quit")
