"""Turns a decision into what Kafka gets. All that can still refuse a request happens here."""

from collections.abc import Mapping, Sequence
from functools import partial

from connectors.log import NewRecord
from connectors.producer import StateProducer
from connectors.tracing import traceparent
from schemas.errors import RecordTooLargeError
from schemas.event_times import EVENT_TIME
from streams.state.partitions.context import PartitionContext
from streams.state.rules.translation import Written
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
            drafts[index] = Drafted(drafted, self._newest_stamp(change))
        return drafts

    def waits(self, write: Write, drafts: Drafts) -> list[Wait]:
        """Return what has to succeed before drafts are appended; usually nothing."""
        waits = []
        if _needs_sizes(write, drafts) or not all(map(self._wins_now, drafts.values())):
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
        for change, after in drafts.values():
            if _needs_sizes(write, drafts):
                try:
                    await self._producer.check_size(change)
                except RecordTooLargeError as error:
                    raise RecordTooLargeError(f"entity {change['entity_id']!r}: {error}") from error
            await self._producer.check_event_time(change)
            await self._producer.wait_past(change, after or 0)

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
                parts[partition.number].records.append(self._record(plan, drafts, write.trace))
        return [*parts.values()]

    def _record(self, plan: RecordPlan, drafts: Drafts, trace: str) -> NewRecord:
        """A change without effect gets a receipt too, so that its repeat has none."""
        changes = [drafts[index].change for index in plan.indexes if index in drafts]
        record = self._producer.fenced_record(changes, trace)
        return NewRecord(record.key, record.value, (*record.headers, *plan.headers))

    def _wins_now(self, draft: Drafted) -> bool:
        if not self._producer.is_timely(draft.change):
            return False
        return not draft.after or self._producer.is_past(draft.change, draft.after)

    def _newest_stamp(self, change: Change) -> int | None:
        if EVENT_TIME in change.written:  # it is meant to lose to a later event
            return 0
        state = self._view.store.partitions.get(change.partition)
        if state is None:
            return None
        if state.merge_rules(self._view.region) > 1:  # an amendment overrides any stamp
            return 0
        entity = state.read(change.entity_id)
        return 0 if entity is None or entity.newest is None else entity.newest.stamp


def _needs_sizes(write: Write, drafts: Drafts) -> bool:
    return write.is_dry_run or len(drafts) > 1  # one alone may fit as a chained patch
