"""The steps of a write at the node that owns its entities.

1. Wait for what its writer may have seen: in other regions (`tokens`), and in ours (`own_log`).
2. Take a turn, so that no write under way can change the verdict (`claims`, `turns`).
3. Decide all its changes (`deciding`). A refusal appends nothing.
4. Append them (`appending`), which ends the turn.
5. Read back what was appended in a transaction.
6. Under merge rules 2, wait for the review. It differs from the decision only if a record of a
   Kafka producer or of another region has landed in between.

Requests that hold turns at the same time are independent: they may be appended in any order, or
together.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator
from functools import partial

from connectors.producer import StateProducer
from schemas.changes import dump_text
from schemas.errors import ConflictError, InvalidChangeError, NotYetError, OutcomeUnknownError
from schemas.ids import Dot
from schemas.lifetimes import NEEDS_RULES_2, TTL
from schemas.tokens import join_positions
from streams.state.partitions.manager import PartitionManager
from streams.state.partitions.partition import OwnedPartition
from streams.state.rules import patch_review
from streams.state.writes.appending import Appender, Drafts
from streams.state.writes.claims import Mode, exclusive_claims, shared_claims
from streams.state.writes.deciding import Decider, Decision
from streams.state.writes.own_log import OwnLog
from streams.state.writes.requests import Failed, Outcomes, WriteRequest, WriteResult
from streams.state.writes.tokens import TokenWaits
from streams.state.writes.turns import Turns
from transport.aio.gathering import gather


class WritePath:
    """A node has only one, because decisions rely on its turns."""

    def __init__(self, partitions: PartitionManager, producer: StateProducer) -> None:
        self._partitions = partitions
        self._region = partitions.view.region
        self._tokens = TokenWaits(partitions.view)
        self._log = OwnLog(partitions.context)
        self._appender = Appender(partitions.view, producer)
        self._key_turns = Turns()
        self._entity_turns = Turns()
        self._growth_bytes = Counter[str]()  # by entity: the edits of arrays that are under way

    async def write(self, request: WriteRequest, *, is_dry_run: bool = False) -> WriteResult:
        """Decide changes and store them. A dry run only decides, and its result is empty.

        Raises:
            DwcpError: The request is refused, or cannot be decided now. Nothing was appended.
        """
        unmet = await self._tokens.wait(request.changes)
        if not request.guards.is_conditional:  # which catches up within its turn
            active = self._partitions.active
            patched = {change.partition for change in request.changes if change.is_patch}
            await _for_each(self._log.catch_up, [active[n] for n in patched & active.keys()])
        # An append goes on when its client has left, and so must its turn.
        result = await asyncio.shield(self._write_in_turn(request, is_dry_run=is_dry_run))
        result.unreviewed.update(unmet)
        return result

    async def check_for_older(self, request: WriteRequest) -> None:
        """Raise what an owner of a release without dry runs would, as far as we can tell."""
        effective = {index: change.written for index, change in enumerate(request.changes)}
        for written in effective.values():
            if TTL in written:
                raise InvalidChangeError(TTL, written[TTL], NEEDS_RULES_2)
        drafts = self._appender.draft(request.changes, effective)
        await self._appender.check(drafts, is_dry_run=True)

    async def _write_in_turn(self, request: WriteRequest, *, is_dry_run: bool) -> WriteResult:
        changes, guards = request
        with contextlib.ExitStack() as until_reviewed:
            async with contextlib.AsyncExitStack() as turns:
                if guards.key:  # a repeat must not overlap its original
                    key_turn = self._key_turns.take({guards.key: Mode.EXCLUSIVE})
                    await turns.enter_async_context(key_turn)
                decision = await self._decide_in_turn(request, turns)
                drafts = self._appender.draft(changes, decision.effective)
                until_reviewed.enter_context(self._growing(decision, drafts))
                await self._appender.check(drafts, is_dry_run=is_dry_run)
                # The token of a repeat has to cover the amendments of its original.
                repeating = {decision.owned[changes[i].partition] for i in decision.repeated}
                await _for_each(partial(self._log.settle, with_amendments=True), repeating)
                if is_dry_run:
                    return WriteResult({}, {}, set())
                stored = await self._append(request, decision, drafts)
            result = WriteResult(stored, {}, decision.ownerless)
            confirm = partial(self._confirm, request, decision, result)
            await _for_each(confirm, decision.owned.values())
        result.outcomes.update(decision.repeated)
        return result

    async def _decide_in_turn(
        self, request: WriteRequest, turns: contextlib.AsyncExitStack
    ) -> Decision:
        """Take a turn that lasts until `turns` is closed: a shared one, if that will do."""
        take, may_omit = self._entity_turns.take, True
        if not request.guards.is_conditional:
            may_omit = await self._may_omit(request)
            async with contextlib.AsyncExitStack() as shared:
                await shared.enter_async_context(take(shared_claims(request.changes)))
                if decision := await self._decide_beside_others(request, may_omit=may_omit):
                    turns.push_async_exit(shared.pop_all())
                    return decision
            async with contextlib.AsyncExitStack() as alone:
                await alone.enter_async_context(take(exclusive_claims(request.changes)))
                if not (hidden := await self._hidden(request)):
                    turns.push_async_exit(alone.pop_all())
                    return await self._decide_alone(request, may_omit=may_omit)
            for partition, offset in hidden.items():  # without a turn, so that others go on
                await self._log.require_applied(partition, offset)
        await turns.enter_async_context(take(exclusive_claims(request.changes)))
        return await self._decide_alone(request, may_omit=may_omit)

    async def _decide_beside_others(
        self, request: WriteRequest, *, may_omit: bool
    ) -> Decision | None:
        """Return None if the decision may depend on the other writes that are under way."""
        decider = Decider(request, self._partitions)
        await _for_each(self._log.settle, decider.lacking_receipts())
        for partition, offset in self._unapplied(request, decider).items():
            if partition.is_reviewed:
                await self._log.require_applied(partition, offset)
            else:
                await self._log.catch_up(partition)
        try:
            decision = decider.decide(may_omit=may_omit)
        except ConflictError:
            if self._unapplied(request, decider):
                return None
            raise
        # Each edit of an array may fit into an amendment, although all together do not.
        may_overflow = any(
            amendment_bytes + self._growth_bytes[entity_id] > patch_review.VALUE_BYTES_MAX
            for entity_id, amendment_bytes in decision.amendment_bytes.items()
            if entity_id in self._growth_bytes
        )
        return None if decision.is_translated or may_overflow else decision

    async def _decide_alone(self, request: WriteRequest, *, may_omit: bool) -> Decision:
        decider = Decider(request, self._partitions)
        if request.guards.is_conditional:
            await _for_each(partial(self._log.settle, with_amendments=True), decider.owned.values())
        await _for_each(self._log.settle, decider.lacking_receipts())
        for partition, offset in self._unapplied(request, decider).items():
            await self._log.require_applied(partition, offset)
        return decider.decide(may_omit=may_omit)

    async def _may_omit(self, request: WriteRequest) -> bool:
        """Tell whether no open transaction hides an unknown entity that a change takes from."""
        active, doubtful = self._partitions.active, set[OwnedPartition]()
        for change in request.changes:
            partition = active.get(change.partition)
            if partition is None or partition.is_reviewed or not change.only_takes_away:
                continue
            entity = partition.entity(change.entity_id)
            if entity.version is None and not entity.exists:
                offset = self._log.unapplied_offset(partition, change.entity_id)
                if offset is not None and not await self._log.is_applied_soon(partition, offset):
                    return False
                doubtful.add(partition)
        try:
            await _for_each(self._log.settle, doubtful)
        except NotYetError:
            return False
        return True

    async def _hidden(self, request: WriteRequest) -> dict[OwnedPartition, int]:
        """Return those of `_unapplied` that are not applied in a moment either."""
        unapplied = self._unapplied(request, Decider(request, self._partitions)).items()
        return {
            p: offset for p, offset in unapplied if not await self._log.is_applied_soon(p, offset)
        }

    def _unapplied(self, request: WriteRequest, decider: Decider) -> dict[OwnedPartition, int]:
        """Return the last offsets of the patched entities' changes that are not applied yet."""
        offsets: dict[OwnedPartition, int] = {}
        for change in request.changes:
            if change.is_patch and (partition := decider.owned.get(change.partition)):
                offset = self._log.unapplied_offset(partition, change.entity_id)
                if offset is not None:
                    offsets[partition] = max(offset, offsets.get(partition, offset))
        return offsets

    @contextlib.contextmanager
    def _growing(self, decision: Decision, drafts: Drafts) -> Iterator[None]:
        growth_bytes = Counter[str]()
        for change, _ in drafts.values():
            if change["entity_id"] in decision.amendment_bytes:
                growth_bytes[change["entity_id"]] += len(dump_text(change["deltas"]).encode())
        self._growth_bytes += growth_bytes
        try:
            yield
        finally:
            self._growth_bytes -= growth_bytes

    async def _append(self, request: WriteRequest, decision: Decision, drafts: Drafts) -> Outcomes:
        if request.guards.needs_owner:
            outcomes = await self._appender.append_fenced(decision.fenced, drafts)
        else:
            outcomes = await self._appender.append(request.changes, drafts)
        for index, place in outcomes.items():
            if isinstance(place, Dot) and (partition := decision.owned.get(place.partition)):
                self._log.note_stored(partition, request.changes[index].entity_id, place.offset)
        return outcomes

    async def _confirm(
        self,
        request: WriteRequest,
        decision: Decision,
        result: WriteResult,
        partition: OwnedPartition,
    ) -> None:
        """Enter the verdicts of a partition's review into a result, and its positions."""
        places = {
            index: place
            for index, place in result.outcomes.items()
            if isinstance(place, Dot) and place.partition == partition.number
        }
        last_offset = max((place.offset for place in places.values()), default=-1)
        amended: dict[str, int] = {}
        is_transactional = places and request.guards.needs_owner
        if is_transactional and not await self._log.is_committed(partition, last_offset):
            text = "the change was not read back as committed: read it, or repeat it with its key"
            result.outcomes.update(dict.fromkeys(places, Failed(OutcomeUnknownError(text))))
        elif places and partition in decision.awaited:
            end = await self._log.reviewed_end(partition, last_offset)
            if end is not None:
                amended[self._region] = end
            for index, place in places.items():
                if request.changes[index].is_patch:
                    result.outcomes[index] = _verdict(partition, place, is_known=end is not None)
        result.positions[partition.number] = join_positions(partition.state.vector, amended)


def _verdict(partition: OwnedPartition, place: Dot, *, is_known: bool) -> Dot | Failed:
    if not is_known:
        text = "the change is stored, but whether it fits its entity is not decided yet: read it"
        return Failed(OutcomeUnknownError(text))
    refusal = partition.refusal(place.offset, place.change_index)
    return place if refusal is None else Failed(refusal)


async def _for_each(
    step: Callable[[OwnedPartition], Awaitable[None]], partitions: Collection[OwnedPartition]
) -> None:
    if partitions:
        await gather(map(step, partitions))
