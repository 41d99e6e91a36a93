"""Running guests of QEMU, moved while they run; exactly one of the two ever does.

The memory goes through the link as QEMU writes it. When the target's QEMU has all of it, both
guests are paused. Then the source writes down that it has given the guest away, and from there on
only says `go`, again and again, until the target answers: it runs, or its QEMU has ended and never
will. Whatever fails before that note, the guest goes on at the source.
"""

import asyncio
import contextlib
import json
import os
import uuid
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

import structlog

from schemas.errors import MoveError
from schemas.registry import Record
from streams.move import status
from streams.move.io.files import SourceImage, path_below, sync_folder
from streams.move.io.qmp import GuestGoneError, Monitor, insist, monitor
from streams.move.io.sending import MoveLink, SendingMove
from streams.move.status import MoveOrder, MoveStatus
from transport.hde.blob import decode_blob, encode_blob
from transport.hde.unit import Named

log = structlog.get_logger(__name__)

BLOCK_BYTES: Final = 256 << 10
BLOCKS_AHEAD: Final = 16  # what is under way adds to the guest's silence
POLL_S: Final = 0.05
_NOTES: Final = ".dwcp-guests"
_RAW: Final = ("raw", "file")  # the second where QEMU was given no format
_ENDED: Final = (None, "none", "completed", "failed", "cancelled")


def interrupted(folder: Path) -> Iterator[MoveStatus]:
    """Yield the moves of guests that a restart of this node interrupted."""
    for path in sorted((folder / _NOTES).glob("*[!~]")):
        found = json.loads(path.read_text())
        yield MoveStatus(path.name, MoveOrder(*found["order"]), is_given=found["is_given"])


class SendingGuest:
    """The source's end.

    Args:
        move: Told of the progress.
        folder: `move.folder`.
    """

    def __init__(self, move: MoveStatus, folder: Path) -> None:
        self._move, self._folder = move, folder
        self._path = path_below(folder, move.order.path)
        self._note = folder / _NOTES / move.id

    async def ship(self, link: MoveLink) -> bool:
        """Move the guest; False when the session ended after it was given away.

        Raises:
            MoveError: It goes on here.
        """
        move = self._move
        answers = link.begin(move.id)
        try:
            if not move.is_given:
                move.state = status.MOVING
                self._write_note(is_given=False)
                disks = await self._disks()
                await self._send_memory(link, answers, disks)
                await self._send_disks(link, disks)
                self._write_note(is_given=True)
            return await self._hand_over(link, answers)
        except (MoveError, OSError, asyncio.CancelledError) as error:
            if not move.is_given:
                link.send(move.id, "abort", text=str(error))
                await self.go_on()
            raise
        finally:
            link.forget(move.id)

    async def go_on(self) -> None:
        """Let the guest run here: it was not given away, or came back."""
        with contextlib.suppress(GuestGoneError):  # somebody ended it
            await insist(self._path, _go_on)
        self._note.unlink(missing_ok=True)

    async def _disks(self) -> list[str]:
        """Return the paths of the guest's disks that lie in our folder; others are shared."""
        async with monitor(self._path) as qemu:
            devices = await qemu.ask("query-block")
        found = [one["inserted"] for one in devices if "inserted" in one]
        formats = {Path(one["file"]): one["drv"] for one in found if not one["ro"]}
        if relative := [disk for disk in formats if not disk.is_absolute()]:
            raise MoveError(f"{relative[0]}: start QEMU with its disks' absolute paths")
        folder = self._folder.resolve()
        ours = {d.resolve(): f for d, f in formats.items() if d.resolve().is_relative_to(folder)}
        for disk, format_ in ours.items():
            if format_ not in _RAW:  # the waiting QEMU has read its tables already
                raise MoveError(f"{disk} is {format_}: make it raw, `qemu-img convert -O raw`")
        return [str(disk.relative_to(folder)) for disk in ours]

    async def _send_disks(
        self, link: MoveLink, disks: Collection[str], *, may_change: bool = False
    ) -> None:
        """Bring the target's disks to what ours are now."""
        for name in disks:
            disk = MoveStatus(
                uuid.uuid4().hex[:12], self._move.order._replace(path=name, target_path="")
            )
            path = path_below(self._folder, name)
            with contextlib.closing(SourceImage(path, may_change=may_change)) as image:
                if not await SendingMove(disk, image, "disk").ship(link):
                    raise MoveError("the link broke; the guest keeps running here")
            self._move.sent_bytes += disk.sent_bytes

    async def _runs_here(self) -> bool:
        """Tell whether QEMU let the guest run again after its state was sent, as after an error."""
        try:
            return not await insist(self._path, _is_paused)
        except GuestGoneError:
            return False

    def _write_note(self, *, is_given: bool) -> None:
        """Write down, for good, whose the guest is."""
        new = self._note.with_name(f"{self._note.name}~")
        try:
            self._note.parent.mkdir(exist_ok=True)
            with new.open("w") as file:
                json.dump({"order": self._move.order, "is_given": is_given}, file)
                file.flush()
                os.fsync(file.fileno())
            new.replace(self._note)
            sync_folder(self._note.parent)
        except OSError as error:
            raise MoveError(f"{self._note}: {error.strerror}") from error
        self._move.is_given = is_given

    async def _hand_over(self, link: MoveLink, answers: "asyncio.Queue[Record | None]") -> bool:
        move = self._move
        move.state = status.CHECKING
        link.send(move.id, "go", path=move.order.target_path or move.order.path)
        answer = await answers.get()
        if answer is None:
            return False
        if answer["error"]:
            move.is_given = False
            raise MoveError(f"{link.node}: {answer['error']}; the guest keeps running here")
        with contextlib.suppress(GuestGoneError):
            await insist(self._path, lambda qemu: qemu.ask("quit"))
        self._note.unlink()
        return True

    async def _send_memory(
        self, link: MoveLink, answers: "asyncio.Queue[Record | None]", disks: Collection[str]
    ) -> None:
        """Send the guest's state, its disks as they are first; it is paused when this ends."""
        move, granted = self._move, asyncio.Semaphore(0)
        link.send(move.id, "guest", path=move.order.target_path or move.order.path)
        stream = self._path.with_name(f".{self._path.name}.out")
        connections = asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]]()

        async def pump() -> None:
            reader, writer = await connections.get()
            with contextlib.closing(writer):
                index, block = 0, b"-"
                while block:
                    await granted.acquire()
                    block = await reader.read(BLOCK_BYTES)
                    body = encode_blob(Named.of(block)) if block else b""
                    kind = "extent" if block else "end"
                    move.sent_bytes += link.send(move.id, kind, index=index, body=body)
                    move.done_bytes += len(block)
                    index += 1

        stream.unlink(missing_ok=True)
        server = await asyncio.start_unix_server(
            lambda *ends: connections.put_nowait(ends), stream, limit=BLOCK_BYTES
        )
        pumping = asyncio.ensure_future(pump())
        try:
            while True:
                answer = await answers.get()
                if answer is None:
                    raise MoveError("the link broke; the guest keeps running here")
                if answer["error"]:
                    raise MoveError(f"{link.node}: {answer['error']}; the guest keeps running here")
                if answer["is_done"]:
                    if await self._runs_here():
                        raise MoveError("QEMU took the guest back; it keeps running here")
                    return
                if answer["index"] == 0:  # a QEMU waits there: nobody else uses its disks
                    await self._send_disks(link, disks, may_change=True)
                    await self._migrate(stream)
                granted.release()
        finally:
            pumping.cancel()
            server.close()
            stream.unlink(missing_ok=True)

    async def _migrate(self, stream: Path) -> None:
        async with monitor(self._path) as qemu:
            slow = {"capability": "auto-converge", "state": True}  # else a busy guest never ends
            await qemu.ask("migrate-set-capabilities", capabilities=[slow])
            await qemu.ask("migrate", uri=f"unix:{stream}")


class ReceivingGuest:
    """The target's end.

    Args:
        path: Socket of the monitor of the QEMU that waits for the guest.
        answer: Sends a `MoveAnswer` with these fields.
    """

    def __init__(self, path: Path, answer: Callable[..., None]) -> None:
        self._path = path
        self._answer = answer

    async def take(self, units: "asyncio.Queue[Record | None]") -> bool:
        """Load a guest's state and leave it paused; True when it is told to run at once.

        Raises:
            MoveError: It cannot be loaded.
        """
        async with monitor(self._path) as qemu:
            state = await qemu.run_state()
            if state != "inmigrate":
                raise MoveError(f"the waiting QEMU is {state}: start it with -incoming defer")
            late = {"capability": "late-block-activate", "state": True}  # disks are still to come
            await qemu.ask("migrate-set-capabilities", capabilities=[late])
            await qemu.ask("stop")  # it must not run when all is there, but when it is told to
            if await self._load(qemu, units):
                if await _migration(qemu, ("completed", "failed")) == "failed":
                    raise MoveError("QEMU cannot load the guest: start both with the same options")
                self._answer(is_done=True)
                unit = await units.get()
                if unit is None or unit["kind"] == "go":  # else it says so in the next session
                    return unit is not None
            with contextlib.suppress(GuestGoneError):
                await qemu.ask("quit")
            return False

    async def go(self) -> None:
        """Let the guest run.

        Raises:
            GuestGoneError: Its state is not here, and it will never run.
        """
        await insist(self._path, _run)
        self._answer(is_done=True)

    async def _load(self, qemu: Monitor, units: "asyncio.Queue[Record | None]") -> bool:
        """Pass the state on to QEMU; False when it does not come whole."""
        stream = self._path.with_name(f".{self._path.name}.in")
        stream.unlink(missing_ok=True)
        await qemu.ask("migrate-incoming", uri=f"unix:{stream}")
        try:
            _, writer = await asyncio.open_unix_connection(stream)
            with contextlib.closing(writer):
                for index in range(BLOCKS_AHEAD):
                    self._answer(index=index)
                while (unit := await units.get()) is not None and unit["kind"] == "extent":
                    writer.write(decode_blob(unit["body"], 2 * BLOCK_BYTES).content)
                    await writer.drain()
                    self._answer(index=unit["index"] + BLOCKS_AHEAD)
        except OSError as error:
            raise MoveError(f"the target QEMU stopped reading: {error}") from error
        finally:
            stream.unlink(missing_ok=True)
        return unit is not None and unit["kind"] == "end"


async def _is_paused(qemu: Monitor) -> bool:
    is_sent = await _migration(qemu, _ENDED) == "completed"
    return is_sent and await qemu.run_state() == "postmigrate"


async def _go_on(qemu: Monitor) -> None:
    """Let a guest run whose migration has ended, in whatever way, or is to end."""
    await qemu.ask("migrate_cancel")
    await _migration(qemu, _ENDED)
    if await qemu.run_state() != "running":
        await qemu.ask("cont")


async def _run(qemu: Monitor) -> None:
    """Let a guest run whose state was loaded; else its QEMU ends."""
    state = await qemu.run_state()
    has_come = (await qemu.ask("query-migrate")).get("status") == "completed"
    if not has_come or state not in ("paused", "running"):
        raise GuestGoneError("the target QEMU was restarted")
    if state == "running":
        return
    try:
        await qemu.ask("cont")
    except GuestGoneError:
        raise
    except MoveError as error:
        await qemu.ask("quit")
        raise GuestGoneError(str(error)) from error


async def _migration(qemu: Monitor, wanted: Collection[str | None]) -> str | None:
    """Wait until a migration is in one of these states, and return it."""
    while True:
        found: str | None = (await qemu.ask("query-migrate")).get("status")
        if found in wanted:
            return found
        await asyncio.sleep(POLL_S)
