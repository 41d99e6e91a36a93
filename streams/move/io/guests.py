"""The source's end of a guest's move. The guest never runs at both ends.

The memory goes through the link as QEMU writes it. When the target's QEMU has all of it, both
guests are paused. Then the source writes down that it has given the guest away, and from there on
only says `go`, again and again, until the target answers: it has the guest, or its QEMU has ended.
After a failure before that note, the source undoes its own steps and no others.
"""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move import status
from streams.move.disks import parse_disks
from streams.move.io import qmp
from streams.move.io.files import path_below
from streams.move.io.guest_disks import GuestDisks
from streams.move.io.guest_notes import Note, delete_note, write_note
from streams.move.io.legacy_disks import LegacyTargetDisks
from streams.move.io.qmp import GuestGoneError, Monitor, insist, monitor
from streams.move.io.sending import Conversation, LinkBrokeError, MoveLink, RefusedError
from streams.move.io.survey import survey_qemu
from streams.move.messages import Handover, to_body
from streams.move.run_state import LIVE_STATES, SavedRunState
from streams.move.status import MoveStatus
from transport.hde.blob import encode_blob
from transport.hde.unit import Named

BLOCK_BYTES: Final = 256 << 10
_AUTO_CONVERGE: Final = "auto-converge"  # without it, a busy guest's migration never ends


class SendingGuest:
    """Moves one guest.

    Args:
        move: Told of the progress.
        folder: `move.folder`.
        note: Of a move that a restart interrupted.

    Attributes:
        path: Socket of the guest's monitor.
    """

    def __init__(self, move: MoveStatus, folder: Path, note: Note | None = None) -> None:
        self._move = move
        self._folder = folder
        self._note = note or Note(order=move.order, has_migrated=False, statistics=())
        self._is_restarted = note is not None
        self.path = path_below(folder, move.order.path)

    async def ship(self, link: MoveLink) -> bool:
        """Move the guest; False when the session ended after it was given away.

        Raises:
            MoveError: It stays here; call `undo`.
        """
        with contextlib.closing(Conversation(link, self._move.id)) as target:
            try:
                if not self._move.is_given:
                    await self._send(target)
                return await self._hand_over(target)
            except BaseException as error:
                if not self._move.is_given:
                    target.send("abort", text=str(error))
                raise

    async def undo(self) -> str:
        """Take back the move's steps, however long the monitor is busy, and say how that ended."""
        try:
            if self._note.has_migrated:
                state = await insist(self.path, self._restore)
                is_running = state == "running"
                outcome = "keeps running here" if is_running else f"stays here, and is {state}"
            else:
                outcome = "is left as it was"
        except GuestGoneError:
            outcome = "is gone, as its QEMU has ended"
        delete_note(self._folder, self._move.id)
        return f"the guest {outcome}"

    async def _send(self, target: Conversation) -> None:
        self._move.state = status.MOVING
        async with monitor(self.path) as qemu:
            _require_state_kept(target.link, is_running=await _is_running(qemu))
            image_names = await _image_names(qemu)
            ours = await survey_qemu(qemu, self._folder)
        self._record()
        kind = GuestDisks if target.link.has_checks else LegacyTargetDisks
        disks = kind(self._move, target, ours)
        with _listening(self.path.with_name(f".{self.path.name}.out")) as listener:
            await disks.agree()
            await disks.send_live()
            with await self._migrate(listener) as stream:
                await self._send_memory(stream, target)
        await disks.send_paused()
        async with monitor(self.path) as qemu:
            if await qemu.run_state() != "postmigrate":
                raise MoveError("QEMU took the guest back")
            if await _image_names(qemu) != image_names:
                raise MoveError("the guest got other disks during the move: move it again")
        self._record(is_given=True)

    async def _migrate(self, listener: socket.socket) -> socket.socket:
        """Start QEMU's migration, and return the connection that it writes to."""
        async with monitor(self.path) as qemu:
            is_running = await _is_running(qemu)
            self._record(
                has_migrated=True,
                was_running=is_running,
                had_auto_converge=await qemu.has_capability(_AUTO_CONVERGE),
            )
            if not is_running:
                await qemu.activate_disks()
            await qemu.set_capability(_AUTO_CONVERGE, is_on=True)
            await qemu.ask("migrate", uri=f"unix:{listener.getsockname()}")
            return await _accept(listener, qemu)

    async def _send_memory(self, stream: socket.socket, target: Conversation) -> None:
        """Send a block for each request of the target, until its QEMU has loaded the guest."""
        saved = SavedRunState(was_running=self._note.was_running)
        stream.settimeout(0)
        index = 0
        while block := await _read_block(stream):
            saved.feed(block)
            if saved.was_running != self._note.was_running:
                self._record(was_running=saved.was_running)
            body = encode_blob(Named.of(block))
            self._move.sent_bytes += target.send("extent", index=index, body=body)
            self._move.done_bytes += len(block)
            index += 1
            await target.answer()
        async with monitor(self.path) as qemu:
            migration = await qemu.ended_migration()
        if migration.status != "completed":
            raise migration.failure()
        self._record(statistics=migration.statistics)
        _require_state_kept(target.link, is_running=saved.was_running)
        target.send("end", index=index)
        while not (await target.answer())["is_done"]:
            pass

    async def _hand_over(self, target: Conversation) -> bool:
        self._move.state = status.CHECKING
        handover = Handover(was_running=self._note.was_running)
        target.send("go", path=self._move.order.destination, body=to_body(handover))
        try:
            await target.answer(timeout_s=None)
        except LinkBrokeError:
            return False
        except RefusedError:
            self._move.is_given = False  # also if the note cannot be written
            self._record(is_given=False)
            raise
        with contextlib.suppress(GuestGoneError):
            await insist(self.path, _quit_if_migrated)
        delete_note(self._folder, self._move.id)
        return True

    async def _restore(self, qemu: Monitor) -> str:
        migration = await qemu.migration()
        is_other = migration.has_sent and self._note.statistics not in (None, migration.statistics)
        if self._is_restarted and (is_other or not migration.has_ended):
            return await qemu.run_state()  # not our migration, which ended with its socket
        if not migration.has_ended:
            await qemu.ask("migrate_cancel")
        await qemu.ended_migration()
        if await qemu.run_state() == "postmigrate":
            await (qemu.ask("cont") if self._note.was_running else qemu.activate_disks())
        await qemu.set_capability(_AUTO_CONVERGE, is_on=self._note.had_auto_converge)
        return await qemu.run_state()

    def _record(self, **changes: bool | tuple[int, ...]) -> None:
        note = self._note.model_copy(update=changes)
        write_note(self._folder, self._move.id, note)
        self._note = note
        self._move.is_given = note.is_given


async def _is_running(qemu: Monitor) -> bool:
    """Tell whether a guest runs. Raises `MoveError` if another migration has a claim on it."""
    state = await qemu.run_state()
    if state == "postmigrate":
        raise MoveError("the guest is postmigrate: if it runs nowhere else, send it `cont` first")
    if state == "inmigrate" or not (await qemu.migration()).has_ended:
        raise MoveError(f"the guest is {state}, in another migration: let that end first")
    return state in LIVE_STATES


def _require_state_kept(link: MoveLink, *, is_running: bool) -> None:
    if not is_running and not link.has_checks:
        raise MoveError(f"{link.node} would start the paused guest: upgrade that node")


async def _image_names(qemu: Monitor) -> list[str]:
    disks = parse_disks(await qemu.ask("query-block"))
    return [image.name for disk in disks for image in disk.images]


async def _quit_if_migrated(qemu: Monitor) -> None:
    """End the guest's old QEMU, but not one that has taken its socket since."""
    if (await qemu.migration()).has_sent:
        await qemu.ask("quit")


async def _accept(listener: socket.socket, qemu: Monitor) -> socket.socket:
    """Wait for QEMU's connection, or raise its reason for making none.

    The monitor is asked on the side: it is silent while QEMU waits to write the last blocks.
    """

    async def ended() -> qmp.Migration:
        await asyncio.sleep(qmp.RETRY_S)
        return await qemu.ended_migration()

    ending = asyncio.ensure_future(ended())
    try:
        while True:
            with contextlib.suppress(BlockingIOError):
                return listener.accept()[0]
            if ending.done():
                raise ending.result().failure()
            await asyncio.sleep(qmp.POLL_S)
    finally:
        ending.cancel()


async def _read_block(stream: socket.socket) -> bytes:
    async with qmp.deadline("QEMU sent nothing of the guest's state", qmp.STREAM_SILENT_S):
        block = await asyncio.get_running_loop().sock_recv(stream, BLOCK_BYTES)
    with contextlib.suppress(BlockingIOError):  # the target counts blocks, so fill each
        while len(block) < BLOCK_BYTES and (more := stream.recv(BLOCK_BYTES - len(block))):
            block += more
    return block


@contextlib.contextmanager
def _listening(path: Path) -> Iterator[socket.socket]:
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        try:
            listener.listen()
            listener.settimeout(0)
            yield listener
        finally:
            path.unlink(missing_ok=True)
