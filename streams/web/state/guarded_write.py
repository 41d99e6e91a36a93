"""Stores one node's changes of a request that has an idempotency key or a condition.

The owner decides on all that its log holds, and appends through the partition's fenced writer. So
if another node has taken over and decided meanwhile, the append fails.

A request is divided into records by its content alone, and each record has its own receipt. So a
repeat stores exactly the records that are missing, however the partitions have moved.
"""

import asyncio
import contextlib
import json
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from connectors.log import NewRecord
from connectors.producer import StateProducer
from schemas.changes import StateChange
from schemas.errors import (
    ConflictError,
    DwcpError,
    IdempotencyKeyReusedError,
    LogError,
    OutcomeUnknownError,
    RecordTooLargeError,
    TooManyIdempotencyKeysError,
)
from schemas.ids import Dot
from streams.state.partitions.applier import CONSUMER_S
from streams.state.partitions.manager import PartitionManager
from streams.state.partitions.partition import OwnedPartition
from streams.state.rules.translation import Written
from streams.state.snapshots.receipts import RECEIPTS_MAX, WINDOW_S, RequestId
from streams.web.state.checking import settle
from streams.web.state.guards import KEY, Guards
from streams.web.state.write_outcomes import Failure, Outcome

_RECORD_CHARS: Final = 64 << 10  # of changes as JSON; a larger one has a record of its own


class _Part(NamedTuple):
    """The changes of one record, by their indexes."""

    numbers: list[int]
    request: RequestId | None


class GuardedWrite:
    """Call `store` within `deciding`, and that within the request's turn.

    Raises:
        PartitionNotHeldError: This node does not own all of the entities.
    """

    def __init__(
        self,
        guards: Guards,
        changes: Sequence[Written],
        partitions: PartitionManager,
        producer: StateProducer,
    ) -> None:
        self._guards = guards
        self._changes = changes
        self._view = partitions.view
        self._producer = producer
        numbers: defaultdict[int, list[int]] = defaultdict(list)
        for number, change in enumerate(changes):
            numbers[self._view.store.partition_of(change["entity"])].append(number)
        self._unstored = {partitions.get(p): [*self._parts(own)] for p, own in numbers.items()}

    @contextlib.asynccontextmanager
    async def deciding(self) -> AsyncIterator[dict[int, Outcome]]:
        """Yield the outcomes of the changes that an earlier attempt has stored, by index.

        Raises:
            DwcpError: The condition fails, the key was used otherwise, or that is not known yet.
        """
        outcomes: dict[int, Outcome] = {}
        for earlier in await asyncio.gather(*map(self._decide, self._unstored)):
            outcomes |= earlier
        try:
            yield outcomes
        except ConflictError as error:
            if any(map(self._is_repeat, self._unstored)):  # a zombie's check met the change itself
                raise OutcomeUnknownError("another node has taken over: try again") from error
            raise

    async def store(self, drafts: Mapping[int, StateChange]) -> list[Outcome]:
        """Store the other changes; a `DwcpError` is raised only before any is sent.

        One without a draft has no effect. Its key is stored all the same, so a repeat has none.
        """
        records = {
            partition: [await self._record(part, drafts) for part in parts]
            for partition, parts in self._unstored.items()
            if parts
        }
        outcomes: dict[int, Outcome] = {}
        for stored in await asyncio.gather(*map(self._append, records, records.values())):
            outcomes |= stored
        return [outcomes[number] for number in sorted(outcomes)]

    def _parts(self, numbers: list[int]) -> Iterator[_Part]:
        # A client's token grows between attempts.
        contents = {n: {**self._changes[n], "token": ""} for n in numbers}
        groups: list[list[int]] = []
        room_chars = 0
        for number, content in contents.items():
            if (size_chars := len(json.dumps(content))) > room_chars:
                groups.append([])
                room_chars = _RECORD_CHARS
            groups[-1].append(number)
            room_chars -= size_chars
        key, entity_id = self._guards.key, self._changes[numbers[0]]["entity"]
        for ordinal, group in enumerate(groups):
            request = RequestId.of(key, [entity_id, ordinal], [contents[n] for n in group])
            yield _Part(group, request if key else None)

    async def _decide(self, partition: OwnedPartition) -> dict[int, Outcome]:
        # A new key need not wait for the transactions of other writes.
        if self._guards.is_conditional or not partition.has_settled or self._is_repeat(partition):
            await settle(self._view, partition, with_amendments=self._guards.is_conditional)
        outcomes: dict[int, Outcome] = {}
        parts, self._unstored[partition] = self._unstored[partition], []
        for part in parts:
            if earlier := self._earlier_outcomes(partition, part):
                outcomes |= earlier
            else:
                self._unstored[partition].append(part)
        if outcomes:  # the repeat's token has to cover them
            await settle(self._view, partition, with_amendments=True)
        elif self._guards.is_conditional:
            (change,) = self._changes
            self._guards.check(partition.entity(change["entity"]), change)
        if self._guards.key and not outcomes and len(partition.receipts) >= RECEIPTS_MAX:
            raise TooManyIdempotencyKeysError(
                f"partition {partition.number} has had {RECEIPTS_MAX:,} keys in {WINDOW_S} s: try "
                "later, or send several changes in one request"
            )
        return outcomes

    def _is_repeat(self, partition: OwnedPartition) -> bool:
        requests = filter(None, (part.request for part in self._unstored[partition]))
        return any(map(partition.receipts.is_known, requests))

    def _earlier_outcomes(self, partition: OwnedPartition, part: _Part) -> dict[int, Outcome]:
        if part.request is None or (receipt := partition.receipts.get(part.request)) is None:
            return {}
        if receipt.content != part.request.content:
            raise IdempotencyKeyReusedError(
                f"{KEY} = {self._guards.key!r}: it was used for other changes; repeat a request "
                "unchanged, and give each new one a new key"
            )
        outcomes = self._places(partition, part, receipt.offset)
        for index, number in enumerate(part.numbers):
            if refusal := receipt.refusal(index):
                outcomes[number] = Failure.of(refusal)
        return outcomes

    def _places(self, partition: OwnedPartition, part: _Part, offset: int) -> dict[int, Outcome]:
        record = self._view.region, partition.number, offset
        return {number: Dot(*record, index) for index, number in enumerate(part.numbers)}

    async def _record(self, part: _Part, drafts: Mapping[int, StateChange]) -> NewRecord:
        record = await self._producer.record_of([drafts[n] for n in part.numbers if n in drafts])
        return record if part.request is None else part.request.label(record)

    async def _append(
        self, partition: OwnedPartition, records: list[NewRecord]
    ) -> dict[int, Outcome]:
        parts = self._unstored[partition]
        try:
            offsets = await partition.append_fenced(records)
        except DwcpError as error:
            is_unknown = isinstance(error, LogError) and not isinstance(error, RecordTooLargeError)
            failure = Failure.of(OutcomeUnknownError(str(error)) if is_unknown else error)
            return {number: failure for part in parts for number in part.numbers}
        # So that a read without the token usually shows it, and gives the next condition its ETag.
        await self._view.progress.until(lambda: partition.has_applied(offsets[-1]), CONSUMER_S)
        outcomes: dict[int, Outcome] = {}
        for part, offset in zip(parts, offsets, strict=True):
            outcomes |= self._places(partition, part, offset)
        return outcomes
