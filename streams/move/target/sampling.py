"""Reads blocks of an image that is not copied through the waiting QEMU; see `host/blocks.py`."""

import contextlib
import time
from pathlib import Path

from schemas.errors import MoveError
from streams.move.host import blocks, qmp
from streams.move.host.nbd_server import NbdServer
from streams.move.host.qmp import CommandError, Monitor, own_name
from streams.move.model.disks import Survey
from streams.move.model.messages import Sample, Sampled
from streams.move.model.sharing import SAMPLE_BLOCK_BYTES, Hashes, block_hash


class Sampler:
    """Leaves nothing in QEMU between two samples. No copy may be open during one."""

    def __init__(self, qemu: Monitor, monitor_path: Path, move_id: str) -> None:
        self._qemu = qemu
        self._server = NbdServer(qemu, monitor_path)
        self._scratch = monitor_path.with_name(f".{monitor_path.name}.block")
        self._name = own_name(move_id, "sample")

    async def read(self, sample: Sample, survey: Survey) -> Sampled:
        """Hash blocks, or raise `MoveError` if the disk fails."""
        storage = next((one.storage for one in survey.images if one.name == sample.name), None)
        if storage is None:
            raise MoveError(f"{sample.name} is no disk of the waiting QEMU")
        try:
            if all(survey.may_export_paused(disk) for disk in survey.disks):
                with contextlib.suppress(CommandError):  # QEMU may run its user's NBD server
                    return Sampled(hashes=await self._by_export(storage.node, sample))
            return Sampled(hashes=await self._by_jobs(storage.node, sample))
        except CommandError as error:
            return Sampled(obstacle=str(error))

    async def _by_export(self, node: str, sample: Sample) -> Hashes:
        await self._server.start()
        try:
            await self._server.export(self._name, node)
            address = self._server.address
            return await blocks.hash_blocks(address, self._name, sample.blocks, sample.end_bytes)
        finally:
            await self._server.stop()

    async def _by_jobs(self, node: str, sample: Sample) -> Hashes:
        await self._qemu.activate(node)  # which drops its caches
        end = min(sample.end_bytes, await self._qemu.node_bytes(node))
        end_s = time.monotonic() + blocks.BUDGET_S
        hashes = {}
        for block in sample.blocks:
            offset = block * SAMPLE_BLOCK_BYTES
            length = min(SAMPLE_BLOCK_BYTES, end - offset)
            hashes[block] = block_hash(
                await self._copy(node, offset, length) if length > 0 else b""
            )
            if time.monotonic() > end_s:
                break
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
            copy: {"driver": "file", "filename": str(self._scratch)},
        }
        async with contextlib.AsyncExitStack() as added:
            self._scratch.unlink(missing_ok=True)
            self._scratch.touch(mode=0o600, exist_ok=False)
            added.callback(self._scratch.unlink)
            self._scratch.write_bytes(bytes(length))
            for name, options in nodes.items():
                await qemu.ask("blockdev-add", **options, **{"node-name": name})
                added.push_async_callback(qemu.ask, "blockdev-del", **{"node-name": name})
                await qemu.activate(name)
            job = {"job-id": self._name, "auto-dismiss": False}
            try:
                await qemu.ask("blockdev-backup", device=part, target=copy, sync="full", **job)
            finally:
                await self._finish_job()
            return self._scratch.read_bytes()

    async def _finish_job(self) -> None:
        qemu = self._qemu
        async with qmp.deadline("a disk that is not copied did not answer"):
            while jobs := [job for job in await qemu.ask("query-jobs") if job["id"] == self._name]:
                if jobs[0]["status"] != "concluded":
                    await qemu.wait_for_event()
                    continue
                await qemu.ask("job-dismiss", id=self._name)
                if "error" in jobs[0]:
                    raise MoveError(f"a disk of QEMU failed: {jobs[0]['error']}")
