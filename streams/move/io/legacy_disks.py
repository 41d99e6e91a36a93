"""Checks a guest's disks when the other node is older than 0.5.0.

Such a node says nothing of its QEMU's disks. As a target it writes the file that has the source's
name, and as a source it sends only the writable disks in its folder. So the newer node refuses
what it can see going wrong from its own side.
"""

import contextlib
import os
import struct
import uuid
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.disks import Image, Survey, differing_share, not_shared
from streams.move.io import locks
from streams.move.io.guest_disks import DISTINCT_SHARE, Copy, GuestDisks
from streams.move.io.sending import Conversation, RefusedError, in_thread
from streams.move.io.survey import is_blank
from streams.move.pages import EXTENT_BYTES, PAGE_BYTES, extent_count, page_hashes

_EXTENTS_SHOWN: Final = 8  # those releases hash so many before they get the first
_ZERO_PAGE: Final = int.from_bytes(page_hashes(bytes(PAGE_BYTES)))


class LegacyTargetDisks(GuestDisks):
    """The disks of a move to an older node."""

    async def agree(self) -> None:
        """See `GuestDisks`. An older target ends its QEMU if we give up after the offer."""
        images = [
            disk.images[0]
            for disk in self._ours.disks
            if not disk.is_flash or (disk.images[0].is_copyable and disk.images[0].is_writable)
        ]
        for image in images:
            if not image.is_copyable:
                await in_thread(self._assume_shared, image)
        await self._target.ask("guest", path=self._move.order.destination)
        for image in images:
            if image.is_copyable and image.in_folder is not None:
                await self._plan_copy(image, image.in_folder)

    def _assume_shared(self, image: Image) -> None:
        node = self._target.link.node
        if image.is_writable and image.is_network:
            raise MoveError(f"{node} cannot confirm that {image.name} is shared: upgrade that node")
        if image.is_writable and (image.in_folder is not None or _serves_one_qemu(image)):
            raise not_shared(image)
        self._warn_unchecked(image, f"{node} is too old to confirm it")

    async def _plan_copy(self, image: Image, name: str) -> None:
        path = Path(image.name)
        before = await in_thread(_first_pages, path)
        try:
            theirs = await self._their_first_pages(name, (await in_thread(path.stat)).st_size)
        except RefusedError:
            if image.is_writable:
                raise
            self._assume_shared(image)
            return
        if not image.is_writable and any(theirs):
            if theirs == before:
                self._assume_shared(image)
            else:
                self._warn_differing(image)
            return
        order = self._move.order
        is_renamed = Path(order.destination) != Path(order.path)
        if is_renamed or not image.is_writable:
            doubt = f"{self._target.link.node} cannot confirm that its {name} is this guest's alone"
            if any(theirs):
                raise MoveError(f"{doubt}, and it holds data: upgrade that node")
            self._move.warnings.append(doubt)
        share = differing_share(before, theirs, await in_thread(_first_pages, path))
        self._copies.append(Copy(image, name, is_distinct=share > DISTINCT_SHARE))

    async def _their_first_pages(self, name: str, size_bytes: int) -> list[int]:
        """Begin a copy to learn the target's hashes, and abort it before anything is sent."""
        with contextlib.closing(Conversation(self._target.link, uuid.uuid4().hex[:12])) as copy:
            copy.send("disk", path=name, size_bytes=size_bytes)
            try:
                count = min(_EXTENTS_SHOWN, extent_count(size_bytes))
                return _numbers(b"".join([(await copy.answer())["held"] for _ in range(count)]))
            finally:
                copy.send("abort")


def unshared_images(waiting: Survey, pid: int) -> list[Image]:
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


def _serves_one_qemu(image: Image) -> bool:
    """Tell whether no other host can have this file open, and no other QEMU of this host has."""
    if image.facts is None or not image.facts.is_local:
        return False
    return len(locks.qemus_using(Path(image.name).stat())) == 1


def _first_pages(path: Path) -> list[int]:
    with path.open("rb") as file:
        hashes = page_hashes(file.read(_EXTENTS_SHOWN * EXTENT_BYTES))
        os.fsync(file.fileno())  # so that a target that shares the file sees these pages
    return _numbers(hashes)


def _numbers(hashes: bytes) -> list[int]:
    """Return page hashes as `differing_share` takes them: 0 for a page of zeros."""
    return [number ^ _ZERO_PAGE for (number,) in struct.iter_unpack(">Q", hashes)]
