"""Hides a partition's expired entities, and drops what no region needs any more."""

from functools import cache
from typing import Final

from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.core import PartitionCore
from streams.state.partitions.lifecycle import Phase
from streams.state.rules.sweeping import GarbageSweep
from transport.aio.time_slices import next_turn

_EXPIRY_STEPS: Final = 1_000  # in one turn of the event loop


class PartitionCleaner:
    """The cleaner expires entities and collects garbage, when `Maintenance` asks it to.

    Its clock is the append time of the last record that is applied of our log. For example, an
    entity is due at 12:00:30, and its renewal from 12:00:29 waits in a backlog for a minute. That
    clock cannot pass 12:00:29 before the renewal is applied, so the entity never disappears.
    """

    def __init__(self, core: PartitionCore, amender: Amender) -> None:
        self._view = core.context.view
        self._state = core.state
        self._lifecycle = core.lifecycle
        self._receipts = core.snapshots.receipts
        self._amender = amender

    @property
    def is_expiry_idle(self) -> bool:
        """Whether no entity awaits a deadline, and our log's time is that of the last `expire`."""
        expiry = self._state.expiry
        has_time_passed = expiry.now_ms != self._state.heard_ms.get(self._view.region)
        return not (has_time_passed or expiry.has_deadlines)

    async def expire(self) -> None:
        """Hide the entities, and forget the receipts, that have expired by our log's time."""
        if now_ms := self._state.heard_ms.get(self._view.region):
            self._receipts.expire(now_ms)
            await self.hide_expired(now_ms)

    async def hide_expired(self, now_ms: int) -> None:
        """Hide the entities that have expired by a time, beside the node's other work."""
        while self._lifecycle.phase is not Phase.CLOSED:
            expired = self._state.expire(now_ms, _EXPIRY_STEPS)
            if self._lifecycle.phase is not Phase.RECOVERING:
                self._view.notify(expired)
            if not self._state.expiry.is_due:
                return
            await next_turn()

    def collect(self, bucket: int) -> None:
        """Collect the garbage of a bucket."""
        origins = self._view.possible_origins
        neighbours = self._view.neighbour_vectors(self._state.partition)
        # Some garbage counts in the fingerprint, so all regions must drop it alike.
        garbage = GarbageSweep(self._view.region, self._state, self._amender.amending)
        garbage.sweep(bucket, origins, neighbours)
        horizon, keepers = self._state.horizon(origins), self._view.tombstone_keepers

        @cache
        def is_kept(key_space: str) -> bool:
            return any(keeps(self._state, horizon, key_space) for keeps in keepers)

        self._state.collect(bucket, origins, is_kept)
