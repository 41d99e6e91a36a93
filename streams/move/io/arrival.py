"""The target's end of a guest's move.

It writes only disks of the waiting QEMU, and holds their image locks until the handover. That QEMU
is told nothing before the first block of memory, so after a refusal it still waits.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from schemas.registry import Record
from streams.move.disks import SHARE_OR_COPY, Image, Survey
from streams.move.io import locks, qmp
from streams.move.io.files import path_below
from streams.move.io.guests import BLOCK_BYTES
from streams.move.io.legacy_disks import unshared_images
from streams.move.io.qmp import GuestGoneError, Monitor, insist, monitor
from streams.move.io.sending import in_thread
from streams.move.io.survey import digest, examine, identity, survey_qemu
from streams.move.messages import Offer, Plan, from_body, to_body
from streams.move.run_state import SavedRunState
from transport.frame import PAYLOAD_BYTES_MAX
from transport.hde.blob import decode_blob

BLOCKS_AHEAD: Final = 16  # what is under way adds to the guest's silence
_SURVEY_BYTES_MAX: Final = PAYLOAD_BYTES_MAX - 1_024
_CANNOT_LOAD: Final = "QEMU cannot load the guest ({}): start both with the same options"


class WaitingDisks:
    """The files of a waiting QEMU, and our locks on those that the move writes."""

    def __init__(self, survey: Survey, pid: int) -> None:
        self._survey = survey
        self._pid = pid
        self._images = [image for disk in survey.disks for image in disk.images]
        self._claims: dict[Path, int] = {}
        self.written: set[str] = set()

    def require_own(self, name: str) -> None:
        """Raise `MoveError` unless QEMU has this file."""
        if all(image.name != name or image.facts is None for image in self._images):
            raise MoveError(f"{name} is no disk of the waiting QEMU")

    def claim(self, path: Path) -> None:
        """Lock a disk. Raises `MoveError` unless it is this QEMU's, and nobody else's."""
        if path in self._claims:
            locks.require_unused(self._claims[path], path, self._pid)
            return
        self._image_at(path)
        self._claims[path] = os.open(path, os.O_RDWR)
        locks.claim(self._claims[path], path, self._pid)

    def open(self, path: Path) -> int:
        """Return a descriptor to write a disk with. The lock lasts at least until it is closed."""
        self.claim(path)
        self.written.add(self._image_at(path).name)
        return os.dup(self._claims[path])

    def close(self) -> None:
        """Release the locks."""
        while self._claims:
            os.close(self._claims.popitem()[1])

    def _image_at(self, path: Path) -> Image:
        wanted = identity(path.stat()) if path.is_file() else None
        uses = [image for image in self._images if image.facts and image.facts.identity == wanted]
        if len(uses) > 1:
            raise MoveError(f"the waiting QEMU uses {path} twice: give each disk its own file")
        tops = [disk.images[0] for disk in self._survey.disks]
        if not uses or uses[0] not in tops or not uses[0].is_copyable:
            raise MoveError(
                f"{path} is no raw disk of the waiting QEMU: "
                "if that has the disk under another name, upgrade the source's node"
            )
        return uses[0]


class ReceivingGuest:
    """Loads one guest.

    Args:
        folder: `move.folder`.
        units: Those of its move; None when the session has ended.
        answer: Sends a `MoveAnswer` with these fields.

    Attributes:
        disks: Set while the source may write them.
        saved: The run state in the migration stream; a source before 0.5.0 tells no other.
    """

    def __init__(
        self, folder: Path, units: "asyncio.Queue[Record | None]", answer: Callable[..., None]
    ) -> None:
        self._folder = folder
        self._units = units
        self._answer = answer
        self._is_loading = False
        self.disks: WaitingDisks | None = None
        self.saved = SavedRunState(was_running=True)

    async def take(self, begin: Record) -> Record | None:
        """Load a guest and leave it paused. Return `go`, or None if the session ends first.

        Raises:
            MoveError: It was refused, cannot be loaded, or the source gave up.
        """
        path = path_below(self._folder, begin["path"])
        offer = from_body(Offer, begin["body"]) if begin["body"] else None
        async with monitor(path) as qemu:
            await _require_waiting(qemu)
            survey = await survey_qemu(qemu, self._folder, offer.first_mark if offer else None)
            disks = self.disks = WaitingDisks(survey, qemu.pid)
            try:
                needed = [] if offer else await in_thread(unshared_images, survey, qemu.pid)
                if offer:
                    await self._agree(survey, disks)
                for index in range(BLOCKS_AHEAD):
                    self._answer(index=index)
                first = _expect(await self._units.get(), "extent")
                _require_written(needed, disks)
                await self._load(qemu, path.with_name(f".{path.name}.in"), first)
                self._answer(is_done=True)
                last = await self._answer_questions(disks)
                return None if last is None else _expect(last, "go")
            except Exception:
                if self._is_loading or disks.written:  # half a guest must never run
                    with contextlib.suppress(MoveError):
                        await qemu.ask("quit")
                raise
            finally:
                self.disks = None
                disks.close()

    async def _agree(self, survey: Survey, disks: WaitingDisks) -> None:
        body = to_body(survey)
        if len(body) > _SURVEY_BYTES_MAX:
            raise MoveError("the waiting QEMU has too many images: shorten its backing chains")
        self._answer(held=body)
        unit = _expect(await self._answer_questions(disks), "plan")
        for name in from_body(Plan, unit["body"]).copies:
            await in_thread(disks.claim, path_below(self._folder, name))

    async def _answer_questions(self, disks: WaitingDisks) -> Record | None:
        """Answer `examine` and `digest`, and return the first other unit."""
        while (unit := await self._units.get()) and unit["kind"] in ("examine", "digest"):
            disks.require_own(unit["path"])
            if unit["kind"] == "examine":
                self._answer(held=to_body(await in_thread(examine, unit["path"])))
            else:
                self._answer(held=await digest(unit["path"], is_wanted=self._units.empty))
        return unit

    async def _load(self, qemu: Monitor, address: Path, first: Record) -> None:
        self._is_loading = True
        await qemu.set_capability("late-block-activate", is_on=True)  # disks are still to come
        await qemu.ask("stop")  # it must not run when all is there, but when it is told to
        await in_thread(partial(address.unlink, missing_ok=True))
        await qemu.ask("migrate-incoming", uri=f"unix:{address}")
        try:
            with contextlib.suppress(ConnectionError):  # QEMU has given up, and may say why
                await self._pass_memory(address, first)
            migration = await qemu.ended_migration(("completed", "failed"))
        except GuestGoneError as error:
            raise MoveError(_CANNOT_LOAD.format("it ended; see its standard error")) from error
        finally:
            await in_thread(partial(address.unlink, missing_ok=True))
        if migration.status != "completed":
            raise MoveError(_CANNOT_LOAD.format(migration.error or "see its standard error"))

    async def _pass_memory(self, address: Path, unit: Record) -> None:
        loop = asyncio.get_running_loop()
        with socket.socket(socket.AF_UNIX) as stream:
            stream.settimeout(0)
            await loop.sock_connect(stream, str(address))
            while unit["kind"] == "extent":
                block = decode_blob(unit["body"], 2 * BLOCK_BYTES).content
                self.saved.feed(block)
                async with qmp.deadline("the waiting QEMU read nothing"):
                    await loop.sock_sendall(stream, block)
                self._answer(index=unit["index"] + BLOCKS_AHEAD)
                unit = _expect(await self._units.get(), "extent", "end")


async def take_over(path: Path, *, was_running: bool) -> None:
    """Give a loaded guest its disks, and the run state that it had.

    Raises:
        GuestGoneError: Its state is not here, and it will never run.
    """
    await insist(path, partial(_take_over, was_running=was_running))


async def _take_over(qemu: Monitor, *, was_running: bool) -> None:
    state = await qemu.run_state()
    if state == "inmigrate" or (await qemu.migration()).status is None:
        raise GuestGoneError("the target QEMU was restarted")
    if not was_running and state != "postmigrate":
        await qemu.activate_disks()
    elif state == "paused":
        try:
            await qemu.ask("cont")
        except qmp.CommandError as error:
            await qemu.ask("quit")
            raise GuestGoneError(str(error)) from error


async def _require_waiting(qemu: Monitor) -> None:
    state = await qemu.run_state()
    if state != "inmigrate":
        raise MoveError(f"the waiting QEMU is {state}: start it with -incoming defer")
    migration = await qemu.migration()
    if migration.is_listening or not migration.has_ended:
        raise MoveError("the waiting QEMU expects another migration: start it with -incoming defer")


def _require_written(needed: list[Image], disks: WaitingDisks) -> None:
    for image in needed:
        if image.name not in disks.written:
            remedy = SHARE_OR_COPY if image.is_writable else "copy it first"
            raise MoveError(
                f"{image.name} is neither copied nor shared, and may be empty: {remedy}"
            )


def _expect(unit: Record | None, *kinds: str) -> Record:
    if unit is None:
        raise MoveError("the link broke")
    if unit["kind"] not in kinds:
        raise MoveError(f"the source gave up: {unit['text'] or unit['kind']}")
    return unit
