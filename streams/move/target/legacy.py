"""Takes a guest from a node before 0.5.0, which sends raw disks as files.

It writes only disks of the waiting QEMU, and holds their image locks until the handover. That node
sends only the writable disks in its folder, so we refuse a guest that would lack another.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from schemas.registry import Record
from streams.move.host import locks
from streams.move.host.paths import path_below
from streams.move.host.qmp import monitor
from streams.move.host.survey import identity, is_blank, survey_qemu
from streams.move.host.tasks import in_thread
from streams.move.model.disks import SHARE_OR_UPGRADE, Image, Survey
from streams.move.model.messages import MESSAGE_BYTES_MAX
from streams.move.model.run_state import SavedRunState
from streams.move.target.loading import Loader, require_waiting
from transport.hde.blob import decode_blob

BLOCKS_AHEAD: Final = 16  # what is under way adds to the guest's silence


class WaitingDisks:
    """The files of a waiting QEMU, and our locks on those that the move writes."""

    def __init__(self, survey: Survey, pid: int) -> None:
        self._survey = survey
        self._pid = pid
        self._images = survey.images
        self._claims: dict[Path, int] = {}
        self.written: set[str] = set()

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
        self.disks: WaitingDisks | None = None
        self.saved = SavedRunState(was_running=True)

    async def take(self, begin: Record) -> Record | None:
        """Load a guest and leave it paused. Return `go`, or None if the session ends first.

        Raises:
            MoveError: It was refused, cannot be loaded, or the source gave up.
        """
        path = path_below(self._folder, begin["path"])
        async with monitor(path) as qemu:
            await require_waiting(qemu)
            survey = await survey_qemu(qemu, self._folder)
            disks = self.disks = WaitingDisks(survey, qemu.pid)
            loader = Loader(qemu, path)
            try:
                needed = await in_thread(_unshared_images, survey, qemu.pid)
                for index in range(BLOCKS_AHEAD):
                    self._answer(index=index)
                first = _expect(await self._units.get(), "extent")
                _require_written(needed, disks)
                await self._load(loader, first)
                self._answer(is_done=True)
                last = await self._units.get()
                return None if last is None else _expect(last, "go")
            except Exception:
                if loader.has_begun or disks.written:  # half a guest must never run
                    with contextlib.suppress(MoveError):
                        await qemu.ask("quit")
                raise
            finally:
                self.disks = None
                disks.close()
                loader.close()

    async def _load(self, loader: Loader, unit: Record) -> None:
        while unit["kind"] == "extent":
            block = decode_blob(unit["body"], MESSAGE_BYTES_MAX).content
            self.saved.feed(block)
            await loader.write(block)
            self._answer(index=unit["index"] + BLOCKS_AHEAD)
            unit = _expect(await self._units.get(), "extent", "end")
        await loader.finish()


def _unshared_images(waiting: Survey, pid: int) -> list[Image]:
    """Return the waiting QEMU's images that lack the guest's data unless an older node sends them.

    Ask while the guest runs: its QEMU then holds the locks of shared images.
    """
    images = [disk.images[0] for disk in waiting.disks if disk.qdev and not disk.is_flash]
    return [image for image in images if _is_unshared(image, pid)]


def _is_unshared(image: Image, pid: int) -> bool:
    if image.facts is None or image.facts.sample is None:
        return not image.is_network and image.facts is not None and _is_hole(image)
    with Path(image.name).open("rb") as file:
        if locks.other_user(file.fileno(), pid) is not None:
            return False
        return (image.is_writable and image.facts.is_local) or is_blank(file.fileno())


def _is_hole(image: Image) -> bool:
    return not image.allocated_bytes and Path(image.name).is_file()


def _require_written(needed: list[Image], disks: WaitingDisks) -> None:
    for image in needed:
        if image.name not in disks.written:
            remedy = SHARE_OR_UPGRADE if image.is_writable else "copy it first"
            raise MoveError(
                f"{image.name} is neither copied nor shared, and may be empty: {remedy}"
            )


def _expect(unit: Record | None, *kinds: str) -> Record:
    if unit is None:
        raise MoveError("the link broke")
    if unit["kind"] not in kinds:
        raise MoveError(f"the source gave up: {unit['text'] or unit['kind']}")
    return unit
