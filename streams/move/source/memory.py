"""QEMU's migration of memory and devices, and the choice of the moment to pause.

QEMU pauses the guest once the rest of its memory seems to fit into `downtime-limit`. It knows
nothing of the disks, and a few pages that compress well make the link seem far faster than it is.
So the limit is held at its least, except while disks and memory fit at the rate that we measure.
"""

import asyncio
import contextlib
import socket
import time
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host import qmp
from streams.move.host.notes import Journal
from streams.move.host.qmp import Monitor
from streams.move.host.settings import UNUSABLE_AT_SOURCE, LeftoverSettings
from streams.move.host.sockets import Socket, accept, listening
from streams.move.host.tasks import Tasks
from streams.move.model.convergence import Pace
from streams.move.model.messages import BLOCK_BYTES
from streams.move.model.run_state import LIVE_STATES, SavedRunState
from streams.move.model.window import LONG_QUEUE_S, SHORT_QUEUE_S
from streams.move.source.progress import Progress
from streams.move.source.route import Route

AUTO_CONVERGE: Final = "auto-converge"
PAUSE_BEFORE_SWITCHOVER: Final = "pause-before-switchover"
PRE_SWITCHOVER: Final = "pre-switchover"
HELD_LIMIT_MS: Final = 1  # at 0, QEMU would pause after its first pass
_OTHER_THROTTLE: Final = "dirty-limit"  # QEMU refuses it together with auto-converge
_WATCH_S: Final = 0.05


class MemoryCopy:
    """One migration. Its methods raise `MoveError`."""

    def __init__(self, qemu: Monitor, journal: Journal, route: Route) -> None:
        self._qemu = qemu
        self._journal = journal
        self._route = route
        self._may_send = asyncio.Event()
        self._sent_bytes = 0
        self._limit_ms = 0
        self._sending: asyncio.Future[bool] = asyncio.Future()

    async def start(self, path: Path, tasks: Tasks, *, slow_down: bool) -> None:
        """Let the QEMU at this monitor migrate into the route."""
        qemu = self._qemu
        self._limit_ms = await qemu.downtime_limit_ms()
        unusable = UNUSABLE_AT_SOURCE | {_OTHER_THROTTLE} if slow_down else UNUSABLE_AT_SOURCE
        self._journal.record(
            has_migrated=True,
            was_running=await is_running(qemu),
            had_auto_converge=await qemu.has_capability(AUTO_CONVERGE),
            had_pause_before_switchover=await qemu.has_capability(PAUSE_BEFORE_SWITCHOVER),
            downtime_limit_ms=self._limit_ms,
            leftovers=await LeftoverSettings.read(qemu, unusable),
        )
        await self._journal.note.leftovers.set_aside(qemu)
        if slow_down:
            await qemu.set_capability(AUTO_CONVERGE, is_on=True)
        await qemu.set_capability(PAUSE_BEFORE_SWITCHOVER, is_on=True)
        await qemu.set_downtime_limit(HELD_LIMIT_MS)
        self._route.window.queue_s = SHORT_QUEUE_S
        self._may_send.set()
        self._sending = tasks.start(self._send(Socket.MEMORY_OUT.beside(path)))
        await asyncio.sleep(0)  # it listens now
        await qemu.ask("migrate", uri=f"unix:{Socket.MEMORY_OUT.beside(path)}")

    async def until_paused(self, progress: Progress) -> None:
        """Copy while the guest runs."""
        qemu = self._qemu
        pace = Pace()
        is_held = True
        was_running = self._journal.note.was_running
        while True:
            with self._route.unblocking():
                if (migration := await qemu.migration()).status == PRE_SWITCHOVER:
                    break
                if migration.has_ended:
                    raise migration.failure()
                if (state := await qemu.run_state()) != "finish-migrate":
                    was_running = state in LIVE_STATES
                memory = migration.memory
                recent_bytes_s = pace.observe(time.monotonic(), self._sent_bytes) or 0
                bytes_s = max(recent_bytes_s, self._route.window.bytes_s)
                fitting_bytes = max(BLOCK_BYTES, bytes_s * self._limit_ms / 1_000)
                backlog = await progress.observe_disks(qemu, fitting_bytes)
                progress.observe_memory(memory)
                if backlog.left_bytes < fitting_bytes:
                    self._may_send.set()
                else:  # an idle memory would end even within the held limit
                    self._may_send.clear()
                fits = memory.passes > 1 and memory.left_bytes + backlog.left_bytes < fitting_bytes
                if fits == is_held:
                    is_held = not fits
                    await qemu.set_downtime_limit(HELD_LIMIT_MS if is_held else self._limit_ms)
            await qemu.wait_for_event(_WATCH_S if qemu.stopped_at_s is None else qmp.POLL_S)
        self._route.window.queue_s = LONG_QUEUE_S
        self._may_send.set()
        self._journal.record(
            paused=migration.moment, stopped_at_s=qemu.stopped_at_s, was_running=was_running
        )

    async def finish(self) -> None:
        """Send the rest. The monitor is silent while QEMU writes that."""
        await self._qemu.ask("migrate-continue", state=PRE_SWITCHOVER)
        while not self._sending.done():
            before = self._sent_bytes
            await asyncio.wait((self._sending,), timeout=qmp.STREAM_SILENT_S)
            if self._sent_bytes == before and not self._sending.done():
                raise MoveError(f"nothing of the guest was sent for {qmp.STREAM_SILENT_S:g} s")
        was_running = self._sending.result()
        migration = await self._qemu.ended_migration()
        if migration.status != "completed":
            raise migration.failure()
        self._journal.record(statistics=migration.statistics, was_running=was_running)

    async def _send(self, address: Path) -> bool:
        """Pass on QEMU's stream, and return whether it says that the guest was running."""
        saved = SavedRunState(was_running=self._journal.note.was_running)
        with listening(address) as listener:
            stream = await accept(listener)
        with stream:
            while block := await _read_block(stream):
                saved.feed(block)
                await self._may_send.wait()
                await self._route.send_memory(block)
                self._sent_bytes += len(block)
        return saved.was_running


async def is_running(qemu: Monitor) -> bool:
    """Tell whether a guest runs. Raises `MoveError` if another migration has a claim on it."""
    state = await qemu.run_state()
    if state == "postmigrate":
        raise MoveError("the guest is postmigrate: if it runs nowhere else, send it `cont` first")
    if state == "inmigrate" or not (await qemu.migration()).has_ended:
        raise MoveError(f"the guest is {state}, in another migration: let that end first")
    return state in LIVE_STATES


async def _read_block(stream: socket.socket) -> bytes:
    block = await asyncio.get_running_loop().sock_recv(stream, BLOCK_BYTES)
    with contextlib.suppress(BlockingIOError):  # full blocks need fewer messages
        while len(block) < BLOCK_BYTES and (more := stream.recv(BLOCK_BYTES - len(block))):
            block += more
    return block
