"""Sends a guest to a node before 0.5.0.

Such a node takes raw disks as files, once while the guest runs and once in the pause. It says
nothing of its QEMU's disks, and writes the file that has our name. So we refuse what we can see
going wrong from our side.
"""

import contextlib
import os
import struct
import uuid
from pathlib import Path
from typing import Final, NamedTuple

from schemas.errors import MoveError
from streams.move.host import locks
from streams.move.host.qmp import Monitor
from streams.move.host.tasks import in_thread
from streams.move.images.files import SourceImage
from streams.move.images.sending import SendingMove
from streams.move.link.session import Conversation, LinkBrokeError, RefusedError
from streams.move.model.disks import SHARE_OR_UPGRADE, Image, Survey, differing_share
from streams.move.model.pages import EXTENT_BYTES, PAGE_BYTES, extent_count, page_hashes
from streams.move.model.window import Window
from streams.move.source.agreement import (
    DISTINCT_SHARE,
    warn_differing,
    warn_unchecked,
    warn_uncompared_cpu,
)
from streams.move.status import MoveStatus
from transport.hde.blob import encode_blob
from transport.hde.unit import Named

_EXTENTS_SHOWN: Final = 8  # those releases hash so many before they get the first
_ZERO_PAGE: Final = int.from_bytes(page_hashes(bytes(PAGE_BYTES)))


class _Copy(NamedTuple):
    """See `agreement.Copy`."""

    image: Image
    target_path: str
    is_distinct: bool


class LegacyRoute:
    """Lasts only as long as its session; see `Route`."""

    def __init__(self, move: MoveStatus, target: Conversation) -> None:
        self.window = Window()  # measures nothing: the target counts blocks
        self._move = move
        self._target = target
        self._copies: list[_Copy] = []
        self._blocks = 0

    async def agree(self, ours: Survey, *, is_running: bool) -> int:
        """See `Route`. The target ends its QEMU if we give up after the offer."""
        self._require_running(is_running=is_running)
        warn_uncompared_cpu(self._move, ours.cpu)
        images = [
            disk.images[0]
            for disk in ours.disks
            if not disk.is_flash or (disk.images[0].is_copyable and disk.images[0].is_writable)
        ]
        for image in images:
            if not image.is_copyable:
                await in_thread(self._assume_shared, image)
        await self._target.ask("guest", path=self._move.order.destination)
        for image in images:
            if image.is_copyable and image.in_folder is not None:
                await self._plan_copy(image, image.in_folder)
        return sum(copy.image.allocated_bytes for copy in self._copies)

    async def start_disks(self) -> None:
        """See `Route`."""
        for copy in self._copies:
            if copy.is_distinct:
                await self._send(copy, may_change=copy.image.is_writable)

    def unblocking(self) -> contextlib.AbstractContextManager[None]:
        """See `Route`. There are no mirrors."""
        return contextlib.nullcontext()

    async def settle_disks(self) -> None:
        """See `Route`. Each copy has waited for that."""

    async def send_memory(self, block: bytes) -> None:
        """See `Route`."""
        body = encode_blob(Named.of(block))
        self._move.sent_bytes += self._target.send("extent", index=self._blocks, body=body)
        self._blocks += 1
        await self._target.answer()

    async def finish_disks(self, qemu: Monitor) -> None:
        """See `Route`. Files are read only after QEMU has let go of them."""

    async def finish(self, *, was_running: bool) -> None:
        """See `Route`."""
        self._require_running(is_running=was_running)
        self._target.send("end", index=self._blocks)
        while not (await self._target.answer())["is_done"]:
            pass
        for copy in self._copies:
            if copy.image.is_writable or not copy.is_distinct:
                await self._send(copy, may_change=False)

    def _require_running(self, *, is_running: bool) -> None:
        if not is_running:
            node = self._target.link.node
            raise MoveError(f"{node} would start the paused guest: upgrade that node")

    async def _send(self, copy: _Copy, *, may_change: bool) -> None:
        order = self._move.order._replace(target_path=copy.target_path)
        disk = MoveStatus(uuid.uuid4().hex[:12], order)
        with contextlib.closing(SourceImage(Path(copy.image.name), may_change=may_change)) as image:
            if not await SendingMove(disk, image, is_disk=True).ship(self._target.link):
                raise LinkBrokeError("the link broke")
        self._move.sent_bytes += disk.sent_bytes

    def _assume_shared(self, image: Image) -> None:
        node = self._target.link.node
        if image.is_writable and image.is_network:
            raise MoveError(f"{node} cannot confirm that {image.name} is shared: upgrade that node")
        if image.is_writable and (image.in_folder is not None or _serves_one_qemu(image)):
            raise MoveError(f"{image.name} is neither copied nor shared: {SHARE_OR_UPGRADE}")
        warn_unchecked(self._move, image, f"{node} is too old to confirm it")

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
                warn_differing(self._move, image)
            return
        order = self._move.order
        is_renamed = Path(order.destination) != Path(order.path)
        if is_renamed or not image.is_writable:
            doubt = f"{self._target.link.node} cannot confirm that its {name} is this guest's alone"
            if any(theirs):
                raise MoveError(
                    f"{doubt}, and it holds data: upgrade that node, "
                    "or empty that file if only the waiting QEMU uses it"
                )
            self._move.warnings.append(doubt)
        share = differing_share(before, theirs, await in_thread(_first_pages, path))
        self._copies.append(_Copy(image, name, is_distinct=share > DISTINCT_SHARE))

    async def _their_first_pages(self, name: str, size_bytes: int) -> list[int]:
        """Begin a copy to learn the target's hashes, and abort it before anything is sent."""
        with contextlib.closing(Conversation(self._target.link, uuid.uuid4().hex[:12])) as copy:
            copy.send("disk", path=name, size_bytes=size_bytes)
            try:
                count = min(_EXTENTS_SHOWN, extent_count(size_bytes))
                return _numbers(b"".join([(await copy.answer())["held"] for _ in range(count)]))
            finally:
                copy.abort()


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
