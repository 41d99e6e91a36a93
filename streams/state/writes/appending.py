"""Appends what a round has decided for one partition, confirms it, and answers.

Writes with a key or condition go through the partition's fenced writer. So if another node has
taken over and decided meanwhile, the append fails. A round's partitions share a transaction
(`connectors.shared_transactions`), which is read back. All other writes share the node's producer.

A patch also waits for its review. That differs from the decision only if a record of a Kafka
producer or of another region has landed in between.
"""

import asyncio
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from connectors.log import NewRecord
from connectors.producer import StateProducer
from connectors.tracing import traceparent
from schemas.changes import StateChange
from schemas.errors import (
    ClockTooFarError,
    DwcpError,
    LogError,
    OutcomeUnknownError,
    RecordTooLargeError,
)
from schemas.ids import Dot
from schemas.tokens import join_positions
from streams.state.partitions.lifecycle import Phase, not_active
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.partitions.view import StateView
from streams.state.writes.deciding import Decision
from streams.state.writes.item import Write
from streams.state.writes.own_log import OwnLog
from streams.state.writes.requests import Failed

_NOT_READ: Final = "the change was not read back as committed: read it, or repeat it with its key"
_NOT_REVIEWED: Final = (
    "the change is stored, but whether it fits its entity is not decided yet: read it"
)


class Drafted(NamedTuple):
    """A change as Kafka gets it, and the stamp that it has to win over, if that is known."""

    change: StateChange
    after: int | None


Drafts = Mapping[int, Drafted]
"""By index in the request."""


@dataclass(slots=True)
class Part:
    """What one write appends to one partition.

    Attributes:
        partition: None if this node does not own it.
        indexes: Of its changes in the request.
        records: With a key or condition, one for each of the decision's plans.
        last_offset: Of the changes that Kafka has acknowledged.
    """

    write: Write
    decision: Decision
    drafts: Drafts
    number: int
    partition: OwnedPartition | None
    indexes: list[int]
    records: list[NewRecord]
    last_offset: int | None = None

    @property
    def is_outdated(self) -> bool:
        """Whether a patch needs the owner that decided it, and that has lost the partition."""
        if self.partition is None or self.partition.phase is Phase.ACTIVE:
            return False
        changes = self.write.request.changes
        return any(changes[index].is_patch for index in self.indexes)

    def note_failure(self, error: DwcpError) -> None:
        """Make an error the outcome of all its changes."""
        self.write.result.outcomes.update(dict.fromkeys(self.indexes, Failed(error)))

    def note_place(self, index: int, place: Dot) -> None:
        """Note where Kafka has stored a change."""
        self.write.result.outcomes[index] = place
        self.last_offset = max(place.offset, self.last_offset or 0)


class Appender:
    """Its methods take the parts of one partition. Errors of Kafka become their outcomes."""

    def __init__(self, view: StateView, producer: StateProducer, own_log: OwnLog) -> None:
        self._region = view.region
        self._producer = producer
        self._log = own_log

    async def store_fenced(self, parts: list[Part]) -> None:
        """Store writes with a key or condition, in one transaction."""
        partition = parts[0].partition
        assert partition is not None, "only an owner decides them"
        records = [record for part in parts for record in part.records]
        try:
            offsets = await partition.log_writer.append_fenced(records)
        except DwcpError as error:
            is_too_large = isinstance(error, RecordTooLargeError)
            if is_too_large and len(parts) > 1:  # nothing is stored, and the others must not suffer
                await asyncio.gather(*(self.store_fenced([part]) for part in parts))
                return
            is_unknown = isinstance(error, LogError) and not is_too_large
            self._end_append(parts)
            _fail(parts, OutcomeUnknownError(str(error)) if is_unknown else error)
            return
        plans = [(part, plan) for part in parts for plan in part.decision.fenced[partition]]
        for (part, plan), offset in zip(plans, offsets, strict=True):
            for change_index, index in enumerate(plan.indexes):
                part.note_place(index, Dot(self._region, part.number, offset, change_index))
        self._end_append(parts)
        if await self._log.is_committed(partition, offsets[-1]):
            await self._confirm(partition, parts)
        else:
            _fail(parts, OutcomeUnknownError(_NOT_READ))

    async def store_plain(self, parts: list[Part]) -> None:
        """Store the other writes."""
        for part, index, stored in await self._send(parts):
            try:
                part.note_place(index, await stored)
            except DwcpError as error:
                may_be_stored = isinstance(error, ClockTooFarError)
                part.write.result.outcomes[index] = Failed(error, may_be_stored)
        self._end_append(parts)
        if (partition := parts[0].partition) is None:
            _answer(parts, {})
        else:
            await self._confirm(partition, parts)

    async def _send(self, parts: list[Part]) -> list[tuple[Part, int, Awaitable[Dot]]]:
        sent: list[tuple[Part, int, Awaitable[Dot]]] = []
        for part in parts:
            if part.is_outdated:  # the next owner may have changed what it would overwrite
                part.note_failure(not_active(part.number))
                continue
            traceparent.set(part.write.trace)
            writer = part.write.request.writer
            for index in part.indexes:
                draft = part.drafts[index]
                try:
                    stored = await self._producer.send(
                        draft.change, after=draft.after, writer=writer
                    )
                    sent.append((part, index, stored))
                except DwcpError as error:
                    part.write.result.outcomes[index] = Failed(error)
        return sent

    def _end_append(self, parts: list[Part]) -> None:
        """From here on, a conflicting write waits for these offsets instead of the turns."""
        for part in parts:
            if part.partition is not None and part.last_offset is not None:
                self._log.note_stored(part.partition, part.write.claims, part.last_offset)
            part.write.note_appended()

    async def _confirm(self, partition: OwnedPartition, parts: list[Part]) -> None:
        """Answer the parts that need no review at once, and the others with their verdicts."""
        final, awaited, last_offset = [], [], 0
        for part in parts:
            if part.last_offset is not None and partition in part.decision.awaited:
                awaited.append(part)
                last_offset = max(last_offset, part.last_offset)
            else:
                final.append(part)
        _answer(final, dict(partition.state.vector))
        if not awaited:
            return
        end = await self._log.reviewed_end(partition, last_offset)
        for part in awaited:
            _enter_verdicts(part, partition, is_known=end is not None)
        _answer(awaited, join_positions(partition.state.vector, {self._region: end or 0}))


def _enter_verdicts(part: Part, partition: OwnedPartition, *, is_known: bool) -> None:
    outcomes = part.write.result.outcomes
    for index in part.indexes:
        place = outcomes[index]
        if not isinstance(place, Dot) or not part.write.request.changes[index].is_patch:
            continue
        if not is_known:
            outcomes[index] = Failed(OutcomeUnknownError(_NOT_REVIEWED))
        elif refusal := partition.amender.refusal(place.offset, place.change_index):
            outcomes[index] = Failed(refusal)


def _fail(parts: list[Part], error: DwcpError) -> None:
    for part in parts:
        part.note_failure(error)
    _answer(parts, {})


def _answer(parts: list[Part], positions: dict[str, int]) -> None:
    for part in parts:
        part.write.result.positions[part.number] = positions
        part.write.note_confirmed()
