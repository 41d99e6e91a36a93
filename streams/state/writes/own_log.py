"""Waits for the region's own log: before a decision, and for the verdict afterwards."""

import asyncio
import contextlib
import time
from collections import OrderedDict
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from connectors.log import NewRecord, Outcome
from schemas.amendments import SWITCH
from schemas.errors import DwcpError, LogError, NotYetError
from streams.state.partitions.applying.applier import CONSUMER_S
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.writes.claims import CONFLICTING, Claims, Mode, Name, claims_of
from streams.state.writes.requests import Change
from streams.topics import STATE

WAIT_S: Final = 5.0
_SOON_S: Final = 0.5  # longer than DWCP's own transactions stay open

_Offsets = OrderedDict[tuple[Name, Mode], int]  # of each claim's last write, the oldest first


class OwnLog:
    """Also knows the claims of the writes that this node has stored, but not applied yet."""

    def __init__(self, context: PartitionContext) -> None:
        self._log = context.log
        self._view = context.view
        self._log_ends = context.log_ends
        # A later owner starts afresh.
        self._stored: WeakKeyDictionary[OwnedPartition, _Offsets] = WeakKeyDictionary()
        self._stuck_at: WeakKeyDictionary[OwnedPartition, int] = WeakKeyDictionary()
        self._switched: set[int] = set()

    async def switch(self, number: int) -> None:
        """Make sure that a write without an owner follows merge rules 2; raises `LogError`.

        Only an owner knows whether its log has a switch. A second one changes nothing.
        """
        if number not in self._switched:
            await self._log.append(STATE, number, [NewRecord(None, SWITCH)])
            self._switched.add(number)

    def note_stored(self, partition: OwnedPartition, claims: Claims, offset: int) -> None:
        """Note that Kafka has acknowledged a write's changes of a partition."""
        offsets = self._unapplied_in(partition)
        for name, mode in claims.items():
            if name[0] == partition.number:
                offsets[name, mode] = max(offset, offsets.pop((name, mode), offset))

    def unapplied(
        self, owned: Mapping[int, OwnedPartition], changes: Sequence[Change], *, is_alone: bool
    ) -> dict[OwnedPartition, int]:
        """Return the last offsets of the unapplied writes that conflict with some changes."""
        last_offsets: dict[OwnedPartition, int] = {}
        for change in changes:
            partition = owned.get(change.partition)
            if partition is None or not (offsets := self._unapplied_in(partition)):
                continue
            for name, mode in claims_of([change], is_alone=is_alone).items():
                for other_mode in CONFLICTING[mode]:
                    offset = offsets.get((name, other_mode))
                    if offset is not None and not partition.has_applied(offset):
                        last_offsets[partition] = max(offset, last_offsets.get(partition, 0))
        return last_offsets

    async def catch_up(self, partition: OwnedPartition) -> None:
        """Apply all that Kafka has acknowledged, or raise `NotYetError`."""
        async with self._briefly(partition):
            if not await self._reaches_high_watermark(partition) or partition.is_converting:
                await partition.settle(with_amendments=False)

    async def settle(self, partition: OwnedPartition) -> None:
        """Wait a moment for `OwnedPartition.settle`, or raise `NotYetError`."""
        async with self._briefly(partition):
            await partition.settle(with_amendments=False)

    async def settle_amended(self, partition: OwnedPartition) -> None:
        """As `settle`, and also apply the amendments."""
        async with self._briefly(partition):
            await partition.settle(with_amendments=True)

    async def require_applied(self, partition: OwnedPartition, offset: int) -> None:
        """Wait a moment for a record to be applied, or raise `NotYetError`."""
        async with self._briefly(partition):
            if not await self.is_consumed(partition, offset):
                await partition.catch_up()
                await self._view.progress.until(lambda: partition.has_applied(offset), None)

    async def is_applied_soon(self, partition: OwnedPartition, offset: int) -> bool:
        """Wait for a record, unless the log has not moved since such a wait was in vain."""
        if self._stuck_at.get(partition) != partition.positions[STATE]:
            try:
                async with asyncio.timeout(_SOON_S):
                    await self.require_applied(partition, offset)
            except TimeoutError:
                self._stuck_at[partition] = partition.positions[STATE]
        return partition.has_applied(offset)

    async def is_consumed(self, partition: OwnedPartition, offset: int) -> bool:
        """Give the consumer the time that it usually takes to apply a record."""
        return await self._view.progress.until(lambda: partition.has_applied(offset), CONSUMER_S)

    async def is_committed(self, partition: OwnedPartition, offset: int) -> bool:
        """Wait a moment to read a transactional record back.

        Kafka acknowledges a commit before it writes the markers, and may lose them.
        """
        is_applied = partial(partition.has_applied, offset)
        position = partition.positions[STATE]
        wait_s = CONSUMER_S if self._stuck_at.get(partition) == position else _SOON_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                if not await self._view.progress.until(is_applied, wait_s):
                    self._stuck_at[partition] = position
                while not partition.has_read(offset):
                    outcome = await self._marker_after(partition, offset)
                    if outcome is not Outcome.UNKNOWN:
                        return outcome is Outcome.COMMIT
                    await self._view.progress.until(partial(partition.has_read, offset), _SOON_S)
        return partition.has_read(offset)

    async def reviewed_end(self, partition: OwnedPartition, offset: int) -> int | None:
        """Return the end of a record's amendments once they are durable; None if they are not."""
        try:
            async with self._briefly(partition):
                if not partition.has_applied(offset):
                    await self.require_applied(partition, offset)
                await partition.amender.store_verdicts()
        except DwcpError:
            return None
        return max(offset + 1, partition.amender.written_end)

    def _unapplied_in(self, partition: OwnedPartition) -> _Offsets:
        if (offsets := self._stored.get(partition)) is None:
            offsets = self._stored[partition] = OrderedDict()
        while offsets and partition.has_applied(next(iter(offsets.values()))):
            offsets.popitem(last=False)
        return offsets

    async def _marker_after(self, partition: OwnedPartition, offset: int) -> Outcome:
        """Ask Kafka: another producer's open transaction may hide a record from the consumer."""
        try:
            transaction = await self._log.read_transaction((STATE, partition.number), offset)
        except LogError:
            return Outcome.UNKNOWN
        return Outcome.UNKNOWN if transaction is None else transaction.outcome

    async def _reaches_high_watermark(self, partition: OwnedPartition) -> bool:
        """Unlike `settle`, this shares its requests to Kafka with the node's other writes."""
        began_s = time.monotonic()
        end = await self._log_ends.high_watermark_after(partition.number, began_s)
        if partition.has_reached(end):
            return True
        if await self._log_ends.after(partition.number, began_s) >= end:
            await partition.catch_up(end)
        # An open transaction is usually our own, which ends in a moment.
        return await self._view.progress.until(partial(partition.has_reached, end), CONSUMER_S)

    @contextlib.asynccontextmanager
    async def _briefly(self, partition: OwnedPartition) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(WAIT_S):
                yield
        except (TimeoutError, LogError) as error:
            cause = str(error) or "earlier changes of this region are not applied yet"
            view = self._view
            text = view.progress.explain(f"{cause}: try again", view.region, partition.number)
            raise NotYetError(text) from error
