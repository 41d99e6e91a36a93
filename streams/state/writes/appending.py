"""Appends what has been decided.

A request with a key or condition goes through its partitions' fenced writers. So if another node
has taken over and decided meanwhile, the append fails. Those that wait at the same time share a
transaction: `connectors.shared_transactions`. All other requests share the node's producer.
"""

import asyncio
from collections.abc import Awaitable, Mapping, Sequence
from typing import NamedTuple

from connectors.log import NewRecord
from connectors.producer import StateProducer
from schemas.changes import StateChange
from schemas.errors import (
    ClockTooFarError,
    DwcpError,
    LogError,
    OutcomeUnknownError,
    RecordTooLargeError,
)
from schemas.ids import Dot
from schemas.state_records import MARK
from streams.state.partitions.partition import OwnedPartition
from streams.state.partitions.view import StateView
from streams.state.rules.translation import Written
from streams.state.writes.repeats import RecordPlan
from streams.state.writes.requests import Change, Failed, Outcomes
from transport.aio.gathering import gather


class Drafted(NamedTuple):
    """A change as Kafka gets it, and the stamp that it has to win over, if that is known."""

    change: StateChange
    after: int | None


Drafts = Mapping[int, Drafted]
"""By index in the request. A change without effect has none."""


class Appender:
    """Its methods raise `DwcpError` only before anything is sent."""

    def __init__(self, view: StateView, producer: StateProducer) -> None:
        self._view = view
        self._producer = producer

    def draft(self, changes: Sequence[Change], effective: Mapping[int, Written]) -> Drafts:
        """Encode and encrypt what is to be written for some changes."""
        return {
            index: Drafted(self._producer.draft(written), self._newest_stamp(changes[index]))
            for index, written in effective.items()
        }

    async def check(self, drafts: Drafts, *, is_dry_run: bool) -> None:
        """Check changes against the topic's limit and its clock."""
        for change, after in drafts.values():
            if is_dry_run or len(drafts) > 1:  # one alone may fit as a chained patch
                try:
                    await self._producer.check_size(change)
                except RecordTooLargeError as error:
                    raise RecordTooLargeError(f"entity {change['entity_id']!r}: {error}") from error
            await self._producer.wait_past(change, after or 0)

    async def append(self, changes: Sequence[Change], drafts: Drafts) -> Outcomes:
        """Store changes. Those without effect get the place of an empty batch."""
        outcomes: Outcomes = {}
        sent: dict[int, Awaitable[Dot]] = {}
        marks: dict[int, Awaitable[Dot]] = {}
        for index, (draft, after) in drafts.items():
            try:
                sent[index] = await self._producer.send(draft, after=after)
            except DwcpError as error:
                outcomes[index] = Failed(error)
        for index, change in enumerate(changes):
            if index not in drafts:
                if change.partition not in marks:
                    marks[change.partition] = asyncio.ensure_future(self._mark(change.partition))
                sent[index] = marks[change.partition]
        for index, stored in sent.items():
            try:
                outcomes[index] = await stored
            except DwcpError as error:
                outcomes[index] = Failed(error, may_be_stored=isinstance(error, ClockTooFarError))
        return outcomes

    async def append_fenced(
        self, plans: Mapping[OwnedPartition, list[RecordPlan]], drafts: Drafts
    ) -> Outcomes:
        """Store records. A change without effect gets a receipt too, so its repeat has none."""
        records = [[await self._record(plan, drafts) for plan in own] for own in plans.values()]
        outcomes: Outcomes = {}
        for stored in await gather(map(self._commit, plans, plans.values(), records)):
            outcomes |= stored
        return outcomes

    def _newest_stamp(self, change: Change) -> int | None:
        state = self._view.store.partitions.get(change.partition)
        if state is None:
            return None
        if state.merge_rules(self._view.region) > 1:  # an amendment overrides any stamp
            return 0
        entity = state.read(change.entity_id)
        return 0 if entity is None or entity.newest is None else entity.newest.stamp

    async def _mark(self, partition: int) -> Dot:
        (offset,) = await self._view.staleness.clock(partition).append(NewRecord(None, MARK))
        return Dot(self._view.region, partition, offset, 0)

    async def _record(self, plan: RecordPlan, drafts: Drafts) -> NewRecord:
        changes = [drafts[index].change for index in plan.indexes if index in drafts]
        record = await self._producer.record_of(changes)
        return record._replace(headers=(*record.headers, *plan.headers))

    async def _commit(
        self, partition: OwnedPartition, plans: list[RecordPlan], records: list[NewRecord]
    ) -> Outcomes:
        try:
            offsets = await partition.append_fenced(records)
        except DwcpError as error:
            is_unknown = isinstance(error, LogError) and not isinstance(error, RecordTooLargeError)
            failed = Failed(OutcomeUnknownError(str(error)) if is_unknown else error)
            return {index: failed for plan in plans for index in plan.indexes}
        return {
            index: Dot(self._view.region, partition.number, offset, change_index)
            for plan, offset in zip(plans, offsets, strict=True)
            for change_index, index in enumerate(plan.indexes)
        }
