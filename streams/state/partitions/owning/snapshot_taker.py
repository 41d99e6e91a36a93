"""Takes a partition's snapshots at moments when they lose nothing.

A recovery replays only what follows the snapshot. So no snapshot may cover a record for which
something has yet to be written: invariant 7 of `streams.state`.
"""

from schemas.log_trouble import LogTroubleError
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.appending.detour import Detour
from streams.state.partitions.applying.applier import RecordApplier
from streams.state.partitions.core import PartitionCore
from streams.state.partitions.lifecycle import Phase
from streams.state.partitions.owning.log_checks import LogChecks


class SnapshotTaker:
    """The taker decides whether a snapshot is safe now, and `SnapshotStore` writes it.

    For example, an invalid record is in the version vector while its dead letter is still on its
    way. After a snapshot and a crash, nobody would write that letter. So the snapshot waits for
    it. If Kafka takes no letters, the snapshot is left for the next time.
    """

    def __init__(
        self,
        core: PartitionCore,
        applier: RecordApplier,
        amender: Amender,
        detour: Detour,
        checks: LogChecks,
    ) -> None:
        self._context = core.context
        self._state = core.state
        self._lifecycle = core.lifecycle
        self._snapshots = core.snapshots
        self._applier = applier
        self._amender = amender
        self._detour = detour
        self._checks = checks

    async def take(self, max_delay_s: float) -> int:
        """See `OwnedPartition.snapshot`."""
        if self._state.uneven:
            self._state.reach({})  # the logs may have evened out the vectors within a bucket
        is_optional = not (self._snapshots.has_unsaved_merges or self._state.buckets_ahead)
        progress = self._context.view.progress
        if is_optional and not await self._applier.hidden.allows_snapshot(progress):
            return 0
        if self._lifecycle.phase is not Phase.ACTIVE or self._has_pending_writes():
            return 0
        with self._lifecycle.writing():
            try:
                return await self._write(max_delay_s)
            except LogTroubleError as error:
                await self._checks.stop(error)
                return 0

    async def _write(self, max_delay_s: float) -> int:
        count, has_completed_transfer = await self._snapshots.write(
            self._applier.positions, self._has_pending_writes, self._flush, max_delay_s
        )
        if has_completed_transfer:
            for listener in self._context.on_transferred:
                listener(self._state.partition)
        await self._applier.resume_paused()  # a transfer may have covered the record in the way
        return count

    def _has_pending_writes(self) -> bool:
        """Tell whether an applied record owes Kafka a write that `_flush` cannot make."""
        return self._applier.letters.are_stuck or self._detour.needs_survey

    async def _flush(self) -> None:
        """Make the letters, amendments and detour's backlog of all applied records durable."""
        await self._applier.letters.write()
        await self._amender.flush()
        await self._detour.store_backlog()
