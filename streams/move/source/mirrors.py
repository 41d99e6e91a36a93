"""QEMU's mirror jobs, which write a guest's disks to this node over NBD.

They run in the background: QEMU notes which blocks the guest writes and copies them again, so the
guest never waits for the link. Jobs and nodes are named after the move, so that `remove_mirrors`
finds them after a crash.
"""

import contextlib
import time
from pathlib import Path
from typing import Final, NamedTuple

from schemas.errors import MoveError
from streams.move.host import nbd, qmp
from streams.move.host.qmp import Monitor, own_name
from streams.move.host.sockets import Socket, listening
from streams.move.host.tasks import Tasks
from streams.move.link.session import DISK_SILENT_S
from streams.move.model.disks import Disk
from streams.move.source.disk_sender import DiskSender

_GRANULARITY_BYTES: Final = 16 << 10  # what a small write costs; QEMU keeps two bits for each


class Backlog(NamedTuple):
    """All mirrors of a guest.

    Attributes:
        done_bytes: With holes, like `left_bytes`.
        queued_bytes: Done for QEMU, but still in the tunnel.
        data_left_bytes: An estimate without holes.
        written_bytes: By the guest, since it started.
        is_swept: Each has passed over its whole disk.
        is_ready: Each has caught up once.
    """

    done_bytes: int = 0
    left_bytes: int = 0
    queued_bytes: int = 0
    data_done_bytes: int = 0
    data_left_bytes: int = 0
    written_bytes: int = 0
    is_swept: bool = True
    is_ready: bool = True


class _Job(NamedTuple):
    done_bytes: int
    total_bytes: int
    is_ready: bool
    has_ended: bool
    error: str | None


class Mirrors:
    """The mirror jobs of one move."""

    def __init__(self, move_id: str, monitor_path: Path, tasks: Tasks) -> None:
        self.disks: dict[str, Disk] = {}  # by job
        self._senders: dict[str, DiskSender] = {}
        self._move_id = move_id
        self._address = Socket.MIRROR.beside(monitor_path)
        self._tasks = tasks

    async def start(self, qemu: Monitor, disk: Disk, sender: DiskSender) -> None:
        """Begin to copy a disk as the guest sees it, with what its backing files hold."""
        name = own_name(self._move_id, len(self.disks))
        server = {"type": "unix", "path": str(self._address)}
        with listening(self._address) as listener:
            self._tasks.start(nbd.serve(listener, sender))
            # With `discard`, QEMU would first zero the whole target, and so its older copy.
            await qemu.ask("blockdev-add", driver="nbd", server=server, **{"node-name": name})
        await qemu.ask(
            "blockdev-mirror",
            device=disk.node,
            target=name,
            sync="full",
            granularity=_GRANULARITY_BYTES,
            **{"job-id": name, "auto-dismiss": False},
        )
        self.disks[name] = disk
        self._senders[name] = sender

    async def backlog(self, qemu: Monitor) -> Backlog:
        """Return how far the jobs are, or raise `MoveError` if one has ended."""
        if not self.disks:
            return Backlog()
        jobs = await _jobs(qemu, self._move_id)
        left_bytes = 0
        data_left_bytes = 0
        for name, disk in self.disks.items():
            job = jobs.get(name)
            if job is None or job.has_ended:
                raise _failure(disk, job)
            left = (job.total_bytes or disk.size_bytes) - job.done_bytes
            left_bytes += left
            unswept = max(0, disk.size_bytes - job.done_bytes)
            unsent_data = max(0, disk.data_bytes - self._senders[name].data_bytes)
            data_left_bytes += max(0, left - unswept) + min(unswept, unsent_data)
        devices = {disk.qdev for disk in self.disks.values()}
        counts = [one for one in await qemu.ask("query-blockstats") if one.get("qdev") in devices]
        return Backlog(
            done_bytes=sum(job.done_bytes for job in jobs.values()),
            left_bytes=left_bytes,
            queued_bytes=sum(sender.queued_bytes for sender in self._senders.values()),
            data_done_bytes=sum(sender.data_bytes for sender in self._senders.values()),
            data_left_bytes=data_left_bytes,
            written_bytes=sum(one["stats"]["wr_bytes"] for one in counts),
            is_swept=all(
                jobs[name].done_bytes >= disk.size_bytes for name, disk in self.disks.items()
            ),
            is_ready=all(job.is_ready for job in jobs.values()),
        )

    async def send_zeros(self) -> None:
        """See `DiskSender`."""
        for sender in self._senders.values():
            await sender.send_zeros()

    async def finish(self, qemu: Monitor) -> None:
        """Put the last writes of the paused guest into the tunnel, or raise `MoveError`."""
        before = None
        while not (backlog := await self.backlog(qemu)).is_ready:
            if backlog != before:
                before = backlog
                end_s = time.monotonic() + qmp.STREAM_SILENT_S
            elif time.monotonic() > end_s:
                raise MoveError(f"QEMU copied nothing for {qmp.STREAM_SILENT_S:g} s")
            await qemu.wait_for_event()
        for name in self.disks:  # a job that is ready first copies what is left
            await qemu.ask("block-job-cancel", device=name)
        jobs = await _ended_jobs(qemu, self._move_id, DISK_SILENT_S)
        for name, disk in self.disks.items():
            job = jobs.get(name)
            if job is None or job.error or job.done_bytes != job.total_bytes:
                raise _failure(disk, job)
            await qemu.ask("job-dismiss", id=name)
            await qemu.ask("blockdev-del", **{"node-name": name})
        await self.send_zeros()


async def remove_mirrors(qemu: Monitor, move_id: str) -> None:
    """Remove whichever jobs and nodes a move has left."""
    for name in await _jobs(qemu, move_id):
        with contextlib.suppress(qmp.CommandError):  # it has ended with its socket
            await qemu.ask("job-cancel", id=name)
    for name in await _ended_jobs(qemu, move_id, qmp.ANSWER_S):
        await qemu.ask("job-dismiss", id=name)
    for node in await qemu.ask("query-named-block-nodes"):
        if qmp.is_own(node["node-name"], move_id):
            await qemu.ask("blockdev-del", **{"node-name": node["node-name"]})


async def _jobs(qemu: Monitor, move_id: str) -> dict[str, _Job]:
    return {
        job["id"]: _Job(
            done_bytes=job["current-progress"],
            total_bytes=job["total-progress"],
            is_ready=job["status"] in ("ready", "standby"),
            has_ended=job["status"] == "concluded",
            error=job.get("error"),
        )
        for job in await qemu.ask("query-jobs")
        if qmp.is_own(job["id"], move_id)
    }


async def _ended_jobs(qemu: Monitor, move_id: str, timeout_s: float) -> dict[str, _Job]:
    async with qmp.deadline("QEMU's mirror jobs did not end", timeout_s):
        while True:
            jobs = await _jobs(qemu, move_id)
            if all(job.has_ended for job in jobs.values()):
                return jobs
            await qemu.wait_for_event()


def _failure(disk: Disk, job: _Job | None) -> MoveError:
    reason = job.error if job is not None and job.error else "another program ended its job"
    return MoveError(f"QEMU did not copy {disk.images[0].name}: {reason}")
