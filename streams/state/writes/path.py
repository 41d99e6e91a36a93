"""The steps of a write at the node that owns its entities.

1. Wait for what its writer may have seen: in other regions (`tokens`), and in ours (`own_log`,
   `detour_wait`).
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
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.writes.appending import Appender, Part
from streams.state.writes.claims import Mode, claims_of
from streams.state.writes.deciding import Decider, Decision, owned_of
from streams.state.writes.detour_wait import DetourWait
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

    def __init__(
        self, partitions: PartitionManager, producer: StateProducer, detours: DetourWait
    ) -> None:
        self._detours = detours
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
        if has_detours := self._detours.is_needed:
            await self._detours.before_write(is_conditional=request.guards.is_conditional)
        rounds = self._fenced_rounds if request.guards.needs_owner else self._plain_rounds
        rounds.add(write, self._prepare(write))
        result = await write.answer
        if has_detours:
            await self._detours.after_write()
        return result

    def _prepare(self, write: Write) -> Steps[list[Part]]:
        changes, guards, _ = write.request
        patches = [change for change in changes if change.is_patch]
        if patches and not guards.is_conditional:  # which catches up within its turn
            patched = owned_of(self._partitions, patches)
            yield _in_each(patched.values(), self._log.catch_up)
        if guards.key:  # a repeat must not overlap its original
            yield write.take(self._turns.join({guards.key: Mode.EXCLUSIVE}))
        decision = yield from self._decide_in_turn(write, patches)
        drafts = self._drafter.draft(changes, decision.effective)
        if decision.amendment_bytes:
            growth = self._growth.add(decision, [draft.change for draft in drafts.values()])
            write.on_end.append(partial(self._growth.remove, growth))
        yield self._drafter.waits(write, drafts)
        if decision.repeated:  # the answer's token has to cover the original's amendments
            repeating = [decision.owned[changes[index].partition] for index in decision.repeated]
            yield _in_each(repeating, self._log.settle_amended)
        if write.is_dry_run:
            return []
        if decision.ownerless:
            numbers = {changes[index].partition for index in decision.ownerless}
            yield [Wait(number, self._log.switch, (number,)) for number in sorted(numbers)]
        return self._drafter.divide(write, decision, drafts)

    def _decide_in_turn(self, write: Write, patches: list[Change]) -> Steps[Decision]:
        """Share the turn, unless the decision turns out to depend on the entity's exact value."""
        changes, guards, _ = write.request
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
                hidden = _unapplied(hidden)
            if hidden:  # behind an open transaction: let the others go on meanwhile, but only once
                write.leave_turn()
                yield _up_to(hidden, self._log.require_applied)
                waits_in_turn = True
            elif is_alone:
                return decider.decide()
            else:
                decision = decider.decide()
                if not (decision.is_rewritten or self._growth.may_overflow(decision)):
                    return decision
                write.leave_turn()
                is_alone = True


def _unapplied(offsets: Mapping[OwnedPartition, int]) -> dict[OwnedPartition, int]:
    return {owned: offset for owned, offset in offsets.items() if not owned.has_applied(offset)}


def _in_each(
    partitions: Iterable[OwnedPartition], call: Callable[[OwnedPartition], Awaitable[object]]
) -> list[Wait]:
    return [Wait(partition.number, call, (partition,)) for partition in partitions]


def _up_to(
    offsets: Mapping[OwnedPartition, int], call: Callable[[OwnedPartition, int], Awaitable[object]]
) -> list[Wait]:
    return [Wait(owned.number, call, (owned, offset)) for owned, offset in offsets.items()]
