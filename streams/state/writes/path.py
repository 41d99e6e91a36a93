"""The steps of a write at the node that owns its entities.

1. Wait for what its writer may have seen: in other regions (`tokens`), and in ours (`own_log`).
2. Take a turn, so that no write under way can change the verdict (`claims`, `turns`).
3. Decide all its changes (`deciding`), and encode them (`drafting`). A refusal appends nothing.
4. Append them, which ends the turn, and confirm them (`appending`).

A round takes all waiting writes through these steps together (`rounds`). So the steps await nothing
themselves, but yield what they have to wait for. Writes that hold turns at the same time are
independent: they may be appended in any order, or together.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial

from connectors.producer import StateProducer
from schemas.errors import ConflictError, NotYetError
from streams.state.partitions.manager import PartitionManager
from streams.state.partitions.partition import OwnedPartition
from streams.state.writes.appending import Appender, Part
from streams.state.writes.claims import Mode, claims_of
from streams.state.writes.deciding import Decider, Decision, owned_of
from streams.state.writes.drafting import Drafter
from streams.state.writes.growth import Growth
from streams.state.writes.item import Steps, Wait, Write
from streams.state.writes.own_log import OwnLog
from streams.state.writes.requests import Change, WriteRequest, WriteResult
from streams.state.writes.rounds import Rounds
from streams.state.writes.tokens import TokenWaits
from streams.state.writes.turns import Turns


class WritePath:
    """A node has only one, because decisions rely on its turns."""

    def __init__(self, partitions: PartitionManager, producer: StateProducer) -> None:
        self._partitions = partitions
        self._tokens = TokenWaits(partitions.view)
        self._log = OwnLog(partitions.context)
        self._turns = Turns()
        self._growth = Growth()
        self._drafter = Drafter(partitions.context, producer)
        appender = Appender(partitions.view, producer, self._log)
        # Apart, so that a write without a key or condition never waits for a transaction.
        self._fenced_rounds = Rounds(appender.store_fenced)
        self._plain_rounds = Rounds(appender.store_plain)

    async def write(self, request: WriteRequest, *, is_dry_run: bool = False) -> WriteResult:
        """Decide changes and store them. A dry run only decides, and has no outcomes.

        Raises:
            DwcpError: The request is refused, or cannot be decided now. Nothing was appended.
        """
        write = Write(request, is_dry_run=is_dry_run)
        write.result.unreviewed.update(await self._tokens.wait(request.changes))
        rounds = self._fenced_rounds if request.guards.needs_owner else self._plain_rounds
        rounds.add(write, self._prepare(write))
        return await write.answer

    def _prepare(self, write: Write) -> Steps[list[Part]]:
        changes, guards = write.request
        patches = [change for change in changes if change.is_patch]
        may_omit = True
        if patches and not guards.is_conditional:  # which catches up within its turn
            patched = owned_of(self._partitions, patches)
            yield _in_each(patched.values(), self._log.catch_up)
            may_omit = yield from self._may_omit(patches, patched)
        if guards.key:  # a repeat must not overlap its original
            yield write.take(self._turns.join({guards.key: Mode.EXCLUSIVE}))
        decision = yield from self._decide_in_turn(write, patches, may_omit=may_omit)
        drafts = self._drafter.draft(changes, decision.effective)
        if decision.amendment_bytes:
            growth = self._growth.add(decision, [draft.change for draft in drafts.values()])
            write.on_end.append(partial(self._growth.remove, growth))
        yield self._drafter.waits(write, drafts)
        if decision.repeated:  # the answer's token has to cover the original's amendments
            repeating = [decision.owned[changes[index].partition] for index in decision.repeated]
            yield _in_each(repeating, self._log.settle_amended)
        return [] if write.is_dry_run else self._drafter.divide(write, decision, drafts)

    def _decide_in_turn(
        self, write: Write, patches: list[Change], *, may_omit: bool
    ) -> Steps[Decision]:
        """Share the turn, unless the decision turns out to depend on the entity's exact value."""
        changes, guards = write.request
        is_alone = waits_in_turn = guards.is_conditional
        while True:
            write.claims = claims_of(changes, is_alone=is_alone)
            yield write.take(self._turns.join(write.claims))
            decider = Decider(write.request, self._partitions)
            if guards.is_conditional:
                yield _in_each(decider.owned.values(), self._log.settle_amended)
            yield _in_each(decider.lacking_receipts(), self._log.settle)
            hidden = self._log.unapplied(decider.owned, patches, is_alone=is_alone)
            if hidden:
                wait = self._log.require_applied if waits_in_turn else self._log.is_applied_soon
                yield _up_to(hidden, wait)
                hidden = _indispensable(hidden, is_alone=is_alone)
            if hidden:  # behind an open transaction: let the others go on meanwhile, but only once
                write.leave_turn()
                yield _up_to(hidden, self._log.require_applied)
                waits_in_turn = True
            elif is_alone:
                return decider.decide(may_omit=may_omit)
            elif decision := self._decide_beside_others(decider, patches, may_omit=may_omit):
                return decision
            else:
                write.leave_turn()
                is_alone = True

    def _decide_beside_others(
        self, decider: Decider, patches: list[Change], *, may_omit: bool
    ) -> Decision | None:
        """Return None if the decision may depend on the other writes that are under way."""
        try:
            decision = decider.decide(may_omit=may_omit)
        except ConflictError:
            # Only under merge rules 2 has catching up applied all that the writer may have seen.
            unapplied = self._log.unapplied(decider.owned, patches, is_alone=True)
            if all(partition.amender.is_on for partition in unapplied):
                raise
            return None
        return None if decision.is_translated or self._growth.may_overflow(decision) else decision

    def _may_omit(self, patches: list[Change], owned: Mapping[int, OwnedPartition]) -> Steps[bool]:
        """Tell whether no open transaction hides an unknown entity that a change takes from."""
        doubtful = [patch for patch in patches if _takes_from_unknown(patch, owned)]
        if not doubtful:
            return True
        hidden = self._log.unapplied(owned, doubtful, is_alone=True)
        yield _up_to(hidden, self._log.is_applied_soon)
        if _indispensable(hidden, is_alone=True):
            return False
        try:
            yield _in_each([owned[patch.partition] for patch in doubtful], self._log.settle)
        except NotYetError:
            return False
        return True


def _takes_from_unknown(patch: Change, owned: Mapping[int, OwnedPartition]) -> bool:
    partition = owned.get(patch.partition)
    if partition is None or partition.amender.is_on or not patch.only_takes_away:
        return False
    entity = partition.entity(patch.entity_id)
    return entity.version is None and not entity.exists


def _indispensable(
    offsets: Mapping[OwnedPartition, int], *, is_alone: bool
) -> dict[OwnedPartition, int]:
    """Return those that are still unapplied. Under merge rules 1, a shared turn does without."""
    return {
        partition: offset
        for partition, offset in offsets.items()
        if (is_alone or partition.amender.is_on) and not partition.has_applied(offset)
    }


def _in_each(
    partitions: Iterable[OwnedPartition], call: Callable[[OwnedPartition], Awaitable[object]]
) -> list[Wait]:
    return [Wait(partition.number, call, (partition,)) for partition in partitions]


def _up_to(
    offsets: Mapping[OwnedPartition, int], call: Callable[[OwnedPartition, int], Awaitable[object]]
) -> list[Wait]:
    return [Wait(owned.number, call, (owned, offset)) for owned, offset in offsets.items()]
