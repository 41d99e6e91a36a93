"""Reads blocks of an image that is not copied through the waiting QEMU; see `host/blocks.py`."""

import contextlib
from pathlib import Path

from schemas.errors import MoveError
from streams.move.host import blocks
from streams.move.host.job_reader import JobReader
from streams.move.host.nbd_server import NbdServer
from streams.move.host.qmp import CommandError, Monitor, own_name
from streams.move.model.disks import Survey
from streams.move.model.messages import Sample, Sampled
from streams.move.model.sharing import Hashes


class Sampler:
    """Leaves nothing in QEMU between two samples."""

    def __init__(self, qemu: Monitor, monitor_path: Path, move_id: str) -> None:
        self._jobs = JobReader(qemu, monitor_path, move_id)
        self._server = NbdServer(qemu, monitor_path)
        self._name = own_name(move_id, "sample")

    async def read(self, sample: Sample, survey: Survey, *, is_copying: bool) -> Sampled:
        """Hash blocks, or raise `MoveError` if the disk fails. A copy occupies the NBD server."""
        storage = next((one.storage for one in survey.images if one.name == sample.name), None)
        if storage is None:
            raise MoveError(f"{sample.name} is no disk of the waiting QEMU")
        node = storage.content_node if sample.is_of_content else storage.node
        if node is None:
            return Sampled(obstacle="QEMU has it open for writing")
        if not all(disk.may_read_paused for disk in survey.disks if storage.node in disk.nodes):
            return Sampled(obstacle="QEMU is older than 9.0, and may abort in its I/O thread")
        try:
            if not is_copying:
                with contextlib.suppress(CommandError):  # QEMU may run its user's NBD server
                    return Sampled(hashes=await self._by_export(node, sample))
            return Sampled(hashes=await self._jobs.hashes(node, sample.blocks, sample.end_bytes))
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
