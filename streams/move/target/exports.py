"""Lets the waiting QEMU export its disks, so that only it writes them, in their own format.

A QEMU that runs an NBD server of its user cannot start ours. Its raw disks are written as files,
and the others through that server.
"""

import contextlib
import os
import shutil
from collections import Counter
from pathlib import Path

from schemas.errors import MoveError
from streams.move.host import locks, nbd
from streams.move.host.listeners import Listener
from streams.move.host.nbd_server import NbdServer
from streams.move.host.qmp import CommandError, Monitor, own_name
from streams.move.host.survey import identity
from streams.move.host.tasks import Tasks, in_thread
from streams.move.model.disks import Disk, Survey
from streams.move.model.messages import Plan
from streams.move.target.borrowed_server import BorrowedServer
from streams.move.target.disk_writer import DiskWriter
from streams.move.target.raw_file import RawFile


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
        self._server = NbdServer(qemu, monitor_path)
        self._can_export = True
        self._borrowed: BorrowedServer | None = None
        self._move_id = move_id
        self._tasks = tasks
        self._planned: list[Disk] = []
        self._writers: dict[int, DiskWriter] = {}
        self._own_nodes: list[str] = []

    @property
    def are_open(self) -> bool:
        """Whether a disk is being copied."""
        return bool(self._writers)

    async def accept(self, plan: Plan, survey: Survey) -> None:
        """Check that these disks may be written, and change nothing."""
        self._planned = [survey.disk_to_write(copy.name) for copy in plan.copies]
        if self._planned:
            await self._try_server()
        for disk in self._planned:
            await self._require_unused(disk)
        await in_thread(_require_room, plan)

    async def open(self, number: int) -> DiskWriter:
        """Open a disk of the plan. From here on its image lock is held."""
        if number >= len(self._planned):
            raise MoveError(f"disk {number} is not in the plan")
        disk = self._planned[number]
        await self._require_unused(disk)
        if self._can_export:
            writer = await self._export(disk, number)
        elif self._borrowed is None or disk.images[0].is_raw:
            writer = await self._open_file(disk)
        else:
            name = own_name(self._move_id, number)
            await self._borrowed.export(name, disk.node)
            writer = await self._connect(self._borrowed.address, name)
        self._writers[number] = writer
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
        if self.has_begun:  # first: an older QEMU aborts if a client leaves a disk in an I/O thread
            await self._server.stop()
        if self._borrowed is not None:
            await self._borrowed.remove_exports()
        await self.connections.aclose()
        self._writers.clear()
        for name in self._own_nodes:
            await self._qemu.ask("blockdev-del", **{"node-name": name})

    async def _try_server(self) -> None:
        """Start a server and stop it, because no command tells whether one runs."""
        try:
            await self._server.start()
        except CommandError as error:
            self._can_export = False
            await self._borrow_server(error)
        else:
            await self._server.stop()

    async def _borrow_server(self, obstacle: CommandError) -> None:
        formatted = [disk for disk in self._planned if not disk.images[0].is_raw]
        if not formatted:
            return
        self._borrowed = await BorrowedServer.find(self._qemu, [disk.node for disk in formatted])
        if self._borrowed is None:
            raise MoveError(
                f"{formatted[0].images[0].name} is not raw, and the waiting QEMU cannot export it "
                f"({obstacle}): if it runs an NBD server, send it `nbd-server-stop`, which also "
                "removes its exports; the move exports the disks itself"
            ) from obstacle

    async def _is_exported_by_user(self, disk: Disk) -> bool:
        """Tell whether QEMU has taken the disk's image locks for an export that is not ours."""
        exports = await self._qemu.ask("query-block-exports")
        return any(export["node-name"] == disk.node for export in exports)

    async def _require_unused(self, disk: Disk) -> None:
        top = disk.images[0]
        if top.is_writable and await self._is_exported_by_user(disk):
            await in_thread(locks.require_sole_qemu, Path(top.name), self._qemu.pid)
        else:
            await in_thread(_require_unused, disk, self._qemu.pid)

    async def _export(self, disk: Disk, number: int) -> DiskWriter:
        if not self.has_begun:
            await self._server.start()
            self.has_begun = True
        name = own_name(self._move_id, number)
        node = disk.node if disk.images[0].is_writable else await self._open_again(disk, name)
        await self._server.export(name, node, writable=True)
        return await self._connect(self._server.address, name)

    async def _connect(self, address: Path | Listener, name: str) -> DiskWriter:
        writing = await self.connections.enter_async_context(nbd.connect(address, name))
        flushing = await self.connections.enter_async_context(nbd.connect(address, name))
        return DiskWriter(writing, flushing)

    async def _open_file(self, disk: Disk) -> DiskWriter:
        top = disk.images[0]
        descriptor = os.open(top.name, os.O_RDWR)
        self.connections.callback(os.close, descriptor)
        if top.facts is None or identity(os.fstat(descriptor)) != top.facts.identity:
            raise MoveError(f"{top.name} was replaced after QEMU opened it: restart that QEMU")
        if not await self._is_exported_by_user(disk):
            await in_thread(locks.claim, descriptor, Path(top.name), self._qemu.pid)
        file = RawFile(descriptor, disk.size_bytes)
        return DiskWriter(file, file)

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
