"""Follows the copy of a running guest: tells users how far it is, and sees to it that it ends."""

import time
from typing import Final

from streams.move import status
from streams.move.host.notes import Journal
from streams.move.host.qmp import Memory, Monitor
from streams.move.model.convergence import Convergence, Pace, Rates, Sample
from streams.move.source.mirrors import Backlog, Mirrors
from streams.move.source.throttle import limit_writes, read_limits
from streams.move.status import MoveStatus

_SLOWDOWNS_MAX: Final = 6  # each halves the rate of the disks
_CPU_PERIODS_MAX: Final = 4  # in which QEMU may leave the throttle of the CPUs as it is


class Progress:
    """Its methods raise `MoveError` if the guest outruns the copy."""

    def __init__(self, move: MoveStatus, journal: Journal, mirrors: Mirrors, size: int) -> None:
        self._move = move
        self._journal = journal
        self._mirrors = mirrors
        self._backlog = Backlog()
        self._memory = Memory(left_bytes=size)
        self._pace = Pace()
        self._disks_gain = Convergence(time.monotonic())
        self._memory_gain = Convergence(time.monotonic())
        self._breaks = move.breaks
        self._slowdowns = 0
        self._cpu_periods = 0
        self._cpu_percent = 0

    async def observe_disks(self, qemu: Monitor, harmless_bytes: float = 0) -> Backlog:
        """Return what the mirrors have left. Less than `harmless_bytes` need not shrink."""
        backlog = self._backlog = await self._mirrors.backlog(qemu)
        if self._move.state == status.WAITING or self._move.breaks != self._breaks:
            self._breaks = self._move.breaks
            self._disks_gain.excuse()
            self._memory_gain.excuse()
            self._pace = Pace()
        self._show()
        if backlog.left_bytes < harmless_bytes:
            self._disks_gain.excuse()
        sample = Sample(
            at_s=time.monotonic(),
            done_bytes=backlog.done_bytes - backlog.queued_bytes,
            left_bytes=backlog.left_bytes + backlog.queued_bytes,
            written_bytes=backlog.written_bytes,
        )
        if (rates := self._disks_gain.observe(sample)) is not None:
            await self._slow_disks(qemu, rates)
        return backlog

    def observe_memory(self, memory: Memory) -> None:
        """Take QEMU's counts. It looks for written pages only when a pass begins."""
        if not memory.passes:
            return
        is_new_pass = memory.passes != self._memory.passes
        self._memory = memory
        if memory.throttle_percent > self._cpu_percent:
            self._cpu_percent = memory.throttle_percent
            self._cpu_periods = 0
            self._warn("the guest's CPUs were slowed down during the move")
        sample = Sample(time.monotonic(), memory.done_bytes, memory.left_bytes)
        if is_new_pass and (rates := self._memory_gain.observe(sample)) is not None:
            may_slow = self._move.options.slow_down or self._journal.note.had_auto_converge
            self._cpu_periods += 1
            if not may_slow or self._cpu_periods > _CPU_PERIODS_MAX:
                raise rates.failure("memory", was_slowed=may_slow)

    def _show(self) -> None:
        move = self._move
        left_bytes = self._backlog.data_left_bytes + self._memory.left_bytes
        move.done_bytes = self._backlog.data_done_bytes + self._memory.done_bytes
        move.size_bytes = move.done_bytes + left_bytes
        gain_bytes_s = self._pace.observe(time.monotonic(), -left_bytes) or 0
        move.remaining_s = round(left_bytes / gain_bytes_s, 1) if gain_bytes_s > 0 else None

    async def _slow_disks(self, qemu: Monitor, rates: Rates) -> None:
        may_slow = self._move.options.slow_down
        if not may_slow or self._slowdowns == _SLOWDOWNS_MAX:
            raise rates.failure("disks", was_slowed=may_slow)
        if not self._slowdowns:
            disks = self._mirrors.disks.values()
            devices = [disk.qdev for disk in disks if disk.images[0].is_writable]
            self._journal.record(limits=await read_limits(qemu, devices))
        self._slowdowns += 1
        bytes_s = rates.link_bytes_s / 2**self._slowdowns
        await limit_writes(qemu, self._move.id, self._journal.note.limits, bytes_s)
        self._warn("the guest's disks were slowed down during the move")

    def _warn(self, text: str) -> None:
        if text not in self._move.warnings:
            self._move.warnings.append(text)
