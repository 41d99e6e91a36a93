"""Lets the waiting QEMU export its disks, so that only it writes them, in their own format."""

import contextlib
import shutil
from collections import Counter
from pathlib import Path

from schemas.errors import MoveError
from streams.move.host import locks, nbd
from streams.move.host.qmp import Monitor, own_name
from streams.move.host.sockets import Socket
from streams.move.host.tasks import Tasks, in_thread
from streams.move.model.disks import Disk, Survey
from streams.move.model.messages import Plan
from streams.move.target.disk_writer import DiskWriter


class Exports:
    """The disks that one move writes. Its methods raise `MoveError`.

    Attributes:
        has_begun: QEMU has been changed.
        connections: To be closed by the owner, also after an error.
    """

    def __init__(self, qemu: Monitor, monitor_path: Path, move_id: str, tasks: Tasks) -> None:
        self.has_begun = False
        self.connections = contextlib.AsyncExitStack()
        self._qemu = qemu
        self._address = Socket.EXPORTS.beside(monitor_path)
        self._move_id = move_id
        self._tasks = tasks
        self._planned: list[Disk] = []
        self._writers: dict[int, DiskWriter] = {}
        self._own_nodes: list[str] = []

    async def accept(self, plan: Plan, survey: Survey) -> None:
        """Check that these disks may be written, and change nothing."""
        self._planned = [survey.disk_to_write(copy.name) for copy in plan.copies]
        if self._planned and await self._qemu.ask("query-block-exports"):
            raise MoveError("the waiting QEMU exports a disk already: send it `nbd-server-stop`")
        for disk in self._planned:
            await in_thread(_require_unused, disk, self._qemu.pid)
        await in_thread(_require_room, plan)

    async def open(self, number: int) -> DiskWriter:
        """Export a disk of the plan. From here on QEMU holds its image lock."""
        if number >= len(self._planned):
            raise MoveError(f"disk {number} is not in the plan")
        disk = self._planned[number]
        await in_thread(_require_unused, disk, self._qemu.pid)
        if not self.has_begun:
            address = {"type": "unix", "data": {"path": str(self._address)}}
            await self._qemu.ask("nbd-server-start", addr=address)
            self.has_begun = True
        name = own_name(self._move_id, number)
        node = disk.node if disk.images[0].is_writable else await self._open_again(disk, name)
        await self._qemu.ask(
            "block-export-add", type="nbd", id=name, name=name, writable=True, **{"node-name": node}
        )
        writing = await self.connections.enter_async_context(nbd.connect(self._address, name))
        flushing = await self.connections.enter_async_context(nbd.connect(self._address, name))
        writer = self._writers[number] = DiskWriter(writing, flushing)
        self._tasks.start(writer.keep_flushing())
        return writer

    def writer(self, number: int) -> DiskWriter:
        """Return an open disk."""
        if number not in self._writers:
            raise MoveError(f"disk {number} is not open")
        return self._writers[number]

    async def flush(self, *, is_last: bool = False) -> None:
        """Make all writes durable."""
        for writer in self._writers.values():
            await writer.flush(is_last=is_last)

    async def close(self) -> None:
        """Flush, and leave the disks to the guest's devices."""
        await self.flush(is_last=True)
        await self.connections.aclose()
        self._writers.clear()
        if self.has_begun:
            await self._qemu.ask("nbd-server-stop")
        for name in self._own_nodes:
            await self._qemu.ask("blockdev-del", **{"node-name": name})

    async def _open_again(self, disk: Disk, name: str) -> str:
        """Open a read-only disk for writing. The guest's node reads it anew when it takes over."""
        top = disk.images[0]
        driver = "raw" if top.is_raw else top.format
        file = {"driver": "file", "filename": top.name}
        await self._qemu.ask("blockdev-add", driver=driver, file=file, **{"node-name": name})
        self._own_nodes.append(name)
        return name


def _require_unused(disk: Disk, owner: int) -> None:
    for image in disk.written_images:
        path = Path(image.name)
        with path.open("r+b") as file:
            locks.require_unused(file.fileno(), path, owner)


def _require_room(plan: Plan) -> None:
    needed: Counter[int] = Counter()
    for copy in plan.copies:
        path = Path(copy.name)
        device = path.stat().st_dev
        needed[device] += copy.growth_bytes
        if needed[device] > (free := shutil.disk_usage(path).free):
            raise MoveError(
                f"the disks need {needed[device]:,} bytes, {free:,} are free in {path.parent}"
            )
