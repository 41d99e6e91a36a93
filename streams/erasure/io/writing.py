"""Writes scrubs and rescues to a partition's log, under the merge rules that it follows."""

from collections.abc import Collection, Sequence
from typing import Final

from connectors.broker_clock import BrokerClock
from connectors.log import NewRecord
from schemas.changes import AGE_MS_MAX, DRIFT_MS_MAX
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import NotYetError
from schemas.registry import encode_event
from streams.erasure.scrubbing import Scrub, as_amendments, as_changes
from streams.state.partitions.partition import OwnedPartition
from streams.state.partitions.view import StateView

SKEW_MS_MAX: Final = 10_000  # that a write waits for our broker's clock
_AGE_MARGIN_MS: Final = 3_600_000


class ScrubWriter:
    """Merge rules 1 accept only stamps from the last week, by the clock of the partition's broker.

    Its methods raise `DwcpError` if Kafka fails, or the partition is lost.
    """

    def __init__(self, owned: OwnedPartition, view: StateView) -> None:
        self._owned = owned
        self._region = view.region
        self._clock: BrokerClock = view.staleness.clock(owned.number)

    async def prepare(self) -> None:
        """Learn the broker's time."""
        if not self._clock.is_fresh:
            await self._owned.log_writer.mark()

    def now_ms(self) -> int:
        """Return a time that the broker's clock has reached."""
        return int(self._clock.now().earliest_ms)

    def lowest_stamp(self, wanted_ms: int = 0) -> int:
        """Return a stamp from before `wanted_ms`, or the nearest that the log accepts."""
        now_ms = self.now_ms()
        oldest_ms = 0 if self._owned.amender.is_on else now_ms - AGE_MS_MAX + _AGE_MARGIN_MS
        return pack_stamp(max(oldest_ms, min(wanted_ms, now_ms) - 1, 0))

    async def write(self, plans: Sequence[Scrub], orphans: Collection[str] = ()) -> bool:
        """Store plans that were made since the last `await`; tell whether that took a record."""
        if self._owned.amender.is_on:
            drafts = [
                (plan.entity.entity_id, draft)
                for plan in plans
                for draft in as_amendments(plan, self._region)
            ]
            if drafts:
                await self._owned.amender.append_drafts(drafts)
            return bool(drafts)
        changes = [change for plan in plans for change in as_changes(plan, self._region, orphans)]
        if changes:
            await self._wait_for(max(change["hybrid_timestamp"] or 0 for change in changes))
            await self._owned.log_writer.append_fenced(
                [
                    NewRecord(change["entity_id"].encode(), encode_event("StateChange", {**change}))
                    for change in changes
                ]
            )
        return bool(changes)

    async def _wait_for(self, stamp: int) -> None:
        accepted_ms = stamp_wall_ms(stamp) - DRIFT_MS_MAX
        if accepted_ms - self._clock.now().earliest_ms > SKEW_MS_MAX:
            raise NotYetError(
                "a write of another region is stamped in the future: check the clocks"
            )
        await self._clock.wait_past(accepted_ms)
