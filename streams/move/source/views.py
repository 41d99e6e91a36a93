"""Lets the source read an image through the guest's QEMU, and learn which blocks were written.

An export forbids its node to grow, which a qcow2 above that node does not accept. So the export is
an empty, read-only overlay that has the image's storage as its backing node. Everything is named
after the move, so that `remove_views` finds it after a crash.
"""

import contextlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from streams.move.host import blocks, nbd, qcow2, qmp
from streams.move.host.job_reader import JobReader
from streams.move.host.nbd_server import NbdServer
from streams.move.host.qmp import CommandError, DiskError, Monitor, monitor
from streams.move.model.sharing import SAMPLE_BLOCK_BYTES, Hashes, blocks_of

UNREADABLE: Final = (CommandError, DiskError)  # failing storage is a reason to move a guest


class View(NamedTuple):
    """An exported image. `bitmap` names the blocks that were written before the export."""

    address: Path
    name: str
    size_bytes: int
    bitmap: str | None

    async def hashes(self, numbers: Sequence[int]) -> Hashes:
        """See `hash_blocks`."""
        return await blocks.hash_blocks(self.address, self.name, numbers, self.size_bytes)

    async def data(self) -> list[range]:
        """Return the runs of blocks that may hold data."""
        return await blocks.marked_blocks(self.address, self.name)

    async def written(self) -> list[range]:
        """Return the runs of blocks that were written since `Views.track`."""
        if self.bitmap is None:
            return []
        return await blocks.marked_blocks(self.address, self.name, self.bitmap)


class JobView(NamedTuple):
    """An image that is read without an export, once QEMU has let go of its disks."""

    reader: JobReader
    node: str
    size_bytes: int

    async def hashes(self, numbers: Sequence[int]) -> Hashes:
        """See `hash_blocks`."""
        return await self.reader.hashes(self.node, numbers, self.size_bytes)

    async def data(self) -> list[range]:
        """Return all blocks, because only an export shows the holes."""
        return [blocks_of(range(self.size_bytes))]

    async def written(self) -> list[range]:
        """Return no blocks, because only an export shows a bitmap."""
        return []


AnyView = View | JobView


class Views:
    """The views of one move. Its methods raise `CommandError` if QEMU does not allow one."""

    def __init__(self, move_id: str, monitor_path: Path) -> None:
        self._move_id = move_id
        self._path = monitor_path
        self._bitmap = qmp.own_name(move_id, "all")
        self._top = qmp.own_name(move_id, "top")
        self._held: Monitor | None = None
        self._tracked: set[str] = set()
        self._opened = contextlib.AsyncExitStack()

    async def track(self, node: str) -> None:
        """Have QEMU note, in its memory, which blocks of a node are written from now on."""
        async with monitor(self._path) as qemu:
            await _add_bitmap(qemu, node, self._bitmap, is_frozen=False)
        self._tracked.add(node)

    async def stop_tracking(self) -> None:
        """Remove those notes."""
        async with monitor(self._path) as qemu:
            await remove_views(qemu, self._path, self._move_id)
        self._tracked.clear()

    async def flush(self, top_node: str) -> None:
        """Bring the completed writes of a running guest to its storage."""
        async with self._export_top(top_node) as address, nbd.connect(address, self._top) as disk:
            await disk.flush()

    async def shows_any(self, top_node: str, numbers: Sequence[int], depth: int) -> bool:
        """See `blocks.shows_any`."""
        async with self._export_top(top_node) as address:
            return await blocks.shows_any(address, self._top, numbers, depth)

    def use_monitor(self, qemu: Monitor) -> None:
        """Use this connection from now on, because QEMU accepts no second one."""
        self._held = qemu

    @contextlib.asynccontextmanager
    async def look(self, node: str) -> AsyncIterator[View]:
        """Hold the monitor and one view. After a fatal error, the move's undo removes the view."""
        async with self._monitor() as qemu:
            (view,) = await self.open(qemu, [node])
            try:
                yield view
            except UNREADABLE:
                await self.close()
                raise
            await self.close()

    async def open(self, qemu: Monitor, nodes: Sequence[str]) -> list[View]:
        """Export storage nodes until `close`."""
        server = NbdServer(qemu, self._path)
        await server.start()
        views = []
        try:
            for number, node in enumerate(nodes):
                views.append(await self._add(qemu, server, node, number))
        except CommandError:
            await server.stop()
            await self.close()
            raise
        self._opened.push_async_callback(server.stop)
        return views

    async def by_jobs(self, qemu: Monitor, node: str) -> JobView:
        """Return a view that needs no NBD server, and no closing."""
        reader = JobReader(qemu, self._path, self._move_id)
        return JobView(reader, node, await qemu.node_bytes(node))

    async def close(self) -> None:
        """Remove the open views."""
        await self._opened.aclose()

    def _monitor(self) -> contextlib.AbstractAsyncContextManager[Monitor]:
        return monitor(self._path) if self._held is None else contextlib.nullcontext(self._held)

    @contextlib.asynccontextmanager
    async def _export_top(self, node: str) -> AsyncIterator[Path]:
        async with self._monitor() as qemu:
            server = NbdServer(qemu, self._path)
            await server.start()
            try:
                await server.export(self._top, node, **{"allocation-depth": True})
                yield server.address
            except UNREADABLE:
                await server.stop()
                raise
            await server.stop()

    async def _add(self, qemu: Monitor, server: NbdServer, node: str, number: int) -> View:
        name = qmp.own_name(self._move_id, f"view{number}")
        size_bytes = await qemu.node_bytes(node)
        overlay = _overlay_beside(self._path)
        try:
            qcow2.write_empty(overlay, size_bytes)
            file = {"driver": "file", "filename": str(overlay)}
            options = {"node-name": name, "read-only": True}
            await qemu.ask("blockdev-add", driver="qcow2", file=file, backing=node, **options)
        finally:
            overlay.unlink(missing_ok=True)
        self._opened.push_async_callback(qemu.ask, "blockdev-del", **{"node-name": name})
        if node not in self._tracked:
            await server.export(name, name)
            return View(server.address, name, size_bytes, None)
        # QEMU exports only a bitmap that no longer changes.
        await _add_bitmap(qemu, node, name, is_frozen=True)
        self._opened.push_async_callback(_remove_bitmap, qemu, node, name)
        await qemu.ask("block-dirty-bitmap-merge", node=node, target=name, bitmaps=[self._bitmap])
        await server.export(name, name, bitmaps=[name])
        return View(server.address, name, size_bytes, name)


async def highest_written(qemu: Monitor, node: str) -> list[int]:
    """Return the highest block that QEMU has written to a node, if any. It needs no bitmap."""
    nodes = await qemu.ask("query-blockstats", **{"query-nodes": True})
    ends = [one["stats"]["wr_highest_offset"] for one in nodes if one.get("node-name") == node]
    return [(end - 1) // SAMPLE_BLOCK_BYTES for end in ends if end]


async def remove_views(qemu: Monitor, monitor_path: Path, move_id: str) -> None:
    """Remove whichever server, jobs, bitmaps and overlays a move has left."""
    await NbdServer(qemu, monitor_path).stop_leftover()
    await JobReader(qemu, monitor_path, move_id).remove_leftovers()
    _overlay_beside(monitor_path).unlink(missing_ok=True)
    for node in await qemu.ask("query-named-block-nodes"):
        for bitmap in node.get("dirty-bitmaps", ()):
            if qmp.is_own(bitmap.get("name", ""), move_id):
                await _remove_bitmap(qemu, node["node-name"], bitmap["name"])
        if node["node-name"].startswith(qmp.own_name(move_id, "view")):
            await qemu.ask("blockdev-del", **{"node-name": node["node-name"]})


def _overlay_beside(monitor_path: Path) -> Path:
    return monitor_path.with_name(f".{monitor_path.name}.view")


async def _add_bitmap(qemu: Monitor, node: str, name: str, *, is_frozen: bool) -> None:
    await qemu.ask(
        "block-dirty-bitmap-add",
        node=node,
        name=name,
        granularity=SAMPLE_BLOCK_BYTES,
        disabled=is_frozen,
    )


async def _remove_bitmap(qemu: Monitor, node: str, name: str) -> None:
    await qemu.ask("block-dirty-bitmap-remove", node=node, name=name)
