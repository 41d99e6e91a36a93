"""Reads blocks through a QEMU that cannot export them, by one backup job for each.

A job allows no other writer. So this works only before a guest arrives, or after it has left.
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path

from streams.move.host import blocks, qmp
from streams.move.host.qmp import Monitor, own_name
from streams.move.model.sharing import SAMPLE_BLOCK_BYTES, Hashes, block_hash


class JobReader:
    """Reads for one move. Its methods raise `CommandError` if QEMU does not allow that."""

    def __init__(self, qemu: Monitor, monitor_path: Path, move_id: str) -> None:
        self._qemu = qemu
        self._scratch = monitor_path.with_name(f".{monitor_path.name}.block")
        self._name = own_name(move_id, "sample")

    async def remove_leftovers(self) -> None:
        """Remove the job and nodes of an interrupted read, which keep a guest from its disk."""
        with contextlib.suppress(qmp.CommandError):
            await self._qemu.ask("job-cancel", id=self._name)
        await self._finish_job()
        for node in await self._qemu.ask("query-named-block-nodes"):
            if node["node-name"].startswith(self._name):
                await self._qemu.ask("blockdev-del", **{"node-name": node["node-name"]})
        self._scratch.unlink(missing_ok=True)

    async def hashes(self, node: str, numbers: Sequence[int], end_bytes: int) -> Hashes:
        """See `hash_blocks`."""
        await self._qemu.activate(node)  # which drops its caches
        end = min(end_bytes, await self._qemu.node_bytes(node))
        hashes = {}
        for block in blocks.in_time(numbers):
            offset = block * SAMPLE_BLOCK_BYTES
            length = min(SAMPLE_BLOCK_BYTES, end - offset)
            hashes[block] = block_hash(
                await self._copy(node, offset, length) if length > 0 else b""
            )
        return hashes

    async def _copy(self, node: str, offset: int, length: int) -> bytes:
        """Have QEMU back up a part of a node into a file."""
        qemu = self._qemu
        part = f"{self._name}-from"
        copy = f"{self._name}-to"
        nodes: dict[str, dict[str, object]] = {
            part: {
                "driver": "raw",
                "file": node,
                "offset": offset,
                "size": length,
                "read-only": True,
            },
            copy: {"driver": "file", "filename": str(self._scratch), "cache": {"no-flush": True}},
        }
        async with contextlib.AsyncExitStack() as added:
            self._scratch.unlink(missing_ok=True)
            self._scratch.touch(mode=0o600, exist_ok=False)
            added.callback(self._scratch.unlink)
            self._scratch.write_bytes(bytes(length))
            for name, options in nodes.items():
                await qemu.ask("blockdev-add", **options, **{"node-name": name})
                added.push_async_callback(qemu.ask, "blockdev-del", **{"node-name": name})
                await self._activate_own(name)
            job = {"job-id": self._name, "auto-dismiss": False}
            try:
                await qemu.ask("blockdev-backup", device=part, target=copy, sync="full", **job)
            finally:
                failure = await self._finish_job()
            if failure is not None:
                raise qmp.DiskError(f"a disk of QEMU failed: {failure}")
            return self._scratch.read_bytes()

    async def _activate_own(self, node: str) -> None:
        """Do as `Monitor.activate`, but fail on a missing bitmap: QEMU reads a long name slowly."""
        export = {"type": "nbd", "id": node, "node-name": node, "bitmaps": [node]}
        with contextlib.suppress(qmp.CommandError):
            await self._qemu.ask("block-export-add", **export)

    async def _finish_job(self) -> str | None:
        """Wait for the job, if there is one, and return its error."""
        qemu = self._qemu
        async with qmp.deadline("a disk that is not copied did not answer"):
            while jobs := [job for job in await qemu.ask("query-jobs") if job["id"] == self._name]:
                if jobs[0]["status"] != "concluded":
                    await qemu.wait_for_event()
                    continue
                await qemu.ask("job-dismiss", id=self._name)
                if "error" in jobs[0]:
                    return str(jobs[0]["error"])
        return None
