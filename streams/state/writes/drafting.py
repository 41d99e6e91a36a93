"""Turns a decision into what Kafka gets. All that can still refuse a request happens here."""

from collections.abc import Mapping, Sequence
from functools import partial

from connectors.log import NewRecord
from connectors.producer import StateProducer
from connectors.tracing import traceparent
from schemas.errors import RecordTooLargeError
from schemas.event_times import EVENT_TIME
from schemas.written_changes import Written
from streams.state.partitions.context import PartitionContext
from streams.state.records.rerouting import CONDITIONAL_HEADER
from streams.state.writes.appending import Drafted, Drafts, Part
from streams.state.writes.deciding import Decision
from streams.state.writes.item import Wait, Write
from streams.state.writes.repeats import RecordPlan
from streams.state.writes.requests import Change


class Drafter:
    """Prepares the records of an HTTP write. Its caller appends them."""

    def __init__(self, context: PartitionContext, producer: StateProducer) -> None:
        self._view = context.view
        self._encryption = context.encryption
        self._producer = producer

    def draft(self, changes: Sequence[Change], effective: Mapping[int, Written]) -> Drafts:
        """Encode and encrypt what is to be written for some changes."""
        drafts = {}
        for index, written in effective.items():
            change = changes[index]
            content = change.content if written is change.written else None
            drafted = self._producer.draft(written, content)
            drafts[index] = Drafted(drafted, 0 if self._needs_no_order(change) else None)
        return drafts

    def waits(self, write: Write, drafts: Drafts) -> list[Wait]:
        """Return what has to succeed before drafts are appended; usually nothing."""
        waits = []
        is_timely = all(self._producer.is_timely(draft.change) for draft in drafts.values())
        if _needs_sizes(write, drafts) or not is_timely:
            number = write.request.changes[0].partition
            waits.append(Wait(number, partial(self.check, write, drafts)))
        if (encryption := self._encryption) is not None and not write.is_dry_run:
            entity_ids = (draft.change["entity_id"] for draft in drafts.values())
            if any(map(encryption.covers, entity_ids)):
                waits.append(Wait(encryption, encryption.store))
        return waits

    async def check(self, write: Write, drafts: Drafts) -> None:
        """Check changes against the topic's limit and its clock."""
        traceparent.set(write.trace)  # its header counts
        for change, _ in drafts.values():
            if _needs_sizes(write, drafts):
                try:
                    await self._producer.check_size(change, write.request.writer)
                except RecordTooLargeError as error:
                    raise RecordTooLargeError(f"entity {change['entity_id']!r}: {error}") from error
            await self._producer.check_event_time(change)

    def divide(self, write: Write, decision: Decision, drafts: Drafts) -> list[Part]:
        """Return a part for each partition with new changes; enter the rest into the result."""
        write.result.unreviewed.update(decision.ownerless)
        parts: dict[int, Part] = {}
        for index, change in enumerate(write.request.changes):
            number = change.partition
            if index in decision.repeated:
                write.result.outcomes[index] = decision.repeated[index]
                write.result.positions[number] = dict(decision.owned[number].state.vector)
            elif number in parts:
                parts[number].indexes.append(index)
            else:
                partition = decision.owned.get(number)
                parts[number] = Part(write, decision, drafts, number, partition, [index], [])
        for partition, plans in decision.fenced.items():
            for plan in plans:
                parts[partition.number].records.append(self._record(plan, drafts, write))
        return [*parts.values()]

    def _record(self, plan: RecordPlan, drafts: Drafts, write: Write) -> NewRecord:
        changes = [drafts[index].change for index in plan.indexes]
        record = self._producer.fenced_record(changes, write.trace, write.request.writer)
        marks = [(CONDITIONAL_HEADER, b"")] if write.request.guards.is_conditional else []
        return NewRecord(record.key, record.value, (*marks, *record.headers, *plan.headers))

    def _needs_no_order(self, change: Change) -> bool:
        """An event is meant to lose to a later one, and an amendment overrides any stamp."""
        return EVENT_TIME in change.written or change.partition in self._view.store.partitions


def _needs_sizes(write: Write, drafts: Drafts) -> bool:
    return write.is_dry_run or len(drafts) > 1  # one alone may fit as a chained patch
