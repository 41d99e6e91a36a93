"""Checks posted changes against their entities, before and after they are stored.

A patch is checked against all that the region's log has, so that it sees the writes that were
acknowledged before it. Under merge rules 2 the review in the log has the last word, and the answer
waits for it. Under rules 1 nothing can be corrected afterwards, so translated changes take turns.
"""

import asyncio
import contextlib
import operator
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

from schemas.clocks import pack_stamp
from schemas.errors import (
    ConflictError,
    DwcpError,
    LogError,
    NotYetError,
    OutcomeUnknownError,
    PartitionNotHeldError,
)
from schemas.field_writes import field_deltas
from schemas.ids import Dot
from schemas.lifetimes import TTL
from schemas.patching import has_index
from schemas.tokens import Positions
from streams.state.partitions.applier import CONSUMER_S
from streams.state.partitions.manager import PartitionManager
from streams.state.partitions.partition import OwnedPartition
from streams.state.partitions.view import StateView
from streams.state.rules.translation import Written
from streams.state.rules.trial import Trial
from streams.web.state.freshness import WAIT_S
from streams.web.state.write_outcomes import Failure, Outcome


class Checked(NamedTuple):
    """The changes to write, and the partitions whose reviews the answer has to wait for."""

    changes: list[Written | None]  # None for one that has no effect
    reviewed: frozenset[int]
    omitted: frozenset[int]  # the partitions of unknown entities whose changes were left out


_Review = tuple[OwnedPartition, int]  # with the offset after its amendments


class EntityChecks:
    """For the partitions that this node owns."""

    def __init__(self, partitions: PartitionManager) -> None:
        self._partitions = partitions
        self._view = partitions.view
        self._partition_of = partitions.view.store.partition_of
        # Of the changes that were stored here. A later owner may have another log.
        self._written_ends: WeakKeyDictionary[OwnedPartition, int] = WeakKeyDictionary()
        self._turns: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    @contextlib.asynccontextmanager
    async def checking(self, changes: list[Written]) -> AsyncIterator[Checked]:
        """Check changes; store them and call `confirm` within the block.

        Raises:
            ConflictError: One does not fit its entity.
            NotYetError: That cannot be decided, because the region's own log is held back.
            PartitionNotHeldError: One may lead into an array, and its owner cannot be reached.
        """
        patched = self._patched(changes)
        await self._require_applied({n for n in patched if self.is_reviewed(n)})
        await asyncio.gather(*(self._catch_up(n) for n in patched if not self.is_reviewed(n)))
        checked = None
        with contextlib.suppress(ConflictError):  # perhaps only for lack of an earlier change
            checked = self._try(changes)
        if checked is not None and all(map(operator.is_, checked.changes, changes)):
            yield checked
            return
        async with contextlib.AsyncExitStack() as turns:
            for number in sorted(patched):
                await turns.enter_async_context(self._turns[number])
            await self._require_applied(patched)
            checked = self._try(changes)
            if checked.omitted:  # an open transaction may hide the puts of those entities
                checked = self._try(changes, may_omit=await self._is_settled(checked.omitted))
            yield checked

    async def confirm(
        self, checked: Checked, outcomes: Sequence[Outcome]
    ) -> tuple[list[Outcome], Positions]:
        """Wait for the reviews of stored changes; return their outcomes, and their amendments."""
        ends = Counter[int]()
        for dot in (outcome for outcome in outcomes if isinstance(outcome, Dot)):
            ends[dot.partition] = max(ends[dot.partition], dot.offset + 1)
        for number, owned in self._partitions.active.items():
            self._written_ends[owned] = max(ends[number], self._written_ends.get(owned, 0))
        numbers = [number for number in ends if number in checked.reviewed]
        results = await asyncio.gather(*(self._review(n, ends[n]) for n in numbers))
        reviews = dict(zip(numbers, results, strict=True))
        confirmed = [
            _reviewed(outcome, reviews[outcome.partition])
            if isinstance(outcome, Dot)
            and outcome.partition in reviews
            and change is not None
            and "document" not in change
            else outcome
            for change, outcome in zip(checked.changes, outcomes, strict=True)
        ]
        region = self._view.region
        return confirmed, {n: {region: review[1]} for n, review in reviews.items() if review}

    def is_reviewed(self, partition: int) -> bool:
        """Tell whether this node reviews a partition's changes under merge rules 2."""
        state = self._view.store.partitions.get(partition)
        return state is not None and state.merge_rules(self._view.region) > 1

    def _patched(self, changes: Iterable[Written]) -> set[int]:
        numbers = {self._partition_of(c["entity"]) for c in changes if "document" not in c}
        return numbers & self._partitions.active.keys()

    async def _is_settled(self, numbers: Iterable[int]) -> bool:
        try:
            await asyncio.gather(*(settle(self._view, self._partitions.get(n)) for n in numbers))
        except NotYetError:
            return False
        return True

    def _try(self, changes: list[Written], *, may_omit: bool = True) -> Checked:
        active, remaining = self._partitions.active, Counter(c["entity"] for c in changes)
        trials: dict[str, Trial] = {}
        results: list[Written | None] = []
        for change in changes:
            entity_id = change["entity"]
            number = self._partition_of(entity_id)
            if number not in active:
                results.append(_without_owner(change, number))
                continue
            if entity_id not in trials:
                partition, keys = active[number], self._partitions.context.encryption
                stamp = pack_stamp(int(self._view.staleness.now_ms(number)))
                entity = partition.expected(entity_id)
                trials[entity_id] = Trial(entity, partition.state, self._view.region, stamp, keys)
            remaining[entity_id] -= 1
            is_last = not remaining[entity_id]
            results.append(trials[entity_id].run(change, is_last=is_last, may_omit=may_omit))
        amended = (entity_id for entity_id, trial in trials.items() if trial.needs_amendment)
        numbers = self._patched(changes).union(map(self._partition_of, amended))
        omitted = (self._partition_of(name) for name, trial in trials.items() if trial.has_omitted)
        return Checked(results, frozenset(filter(self.is_reviewed, numbers)), frozenset(omitted))

    async def _require_applied(self, numbers: Collection[int]) -> None:
        """Wait until the log is applied, with all that was stored through this node."""

        async def require(number: int) -> None:
            end = self._written_ends.get(self._partitions.get(number), 0)
            if not (await self._catch_up(number) and await self._is_applied(number, end)):
                text = "earlier changes of this region are not applied yet: try again"
                raise NotYetError(self._view.progress.explain(text, self._view.region, number))

        await asyncio.gather(*map(require, numbers))

    async def _review(self, number: int, end: int) -> _Review | None:
        """Wait until the log is reviewed up to an offset; None if that does not happen."""
        with contextlib.suppress(DwcpError, TimeoutError):
            async with asyncio.timeout(WAIT_S):
                partition = self._partitions.get(number)
                if not await self._is_applied(number, end, CONSUMER_S):
                    await partition.catch_up()
                    await self._is_applied(number, end, None)
                amended_end = max(end, await partition.amend())
            await self._is_applied(number, amended_end, CONSUMER_S)  # for reads without the token
            return partition, amended_end
        return None

    async def _catch_up(self, number: int) -> bool:
        """Apply the region's log, and tell whether that was possible in a moment."""
        with contextlib.suppress(DwcpError, TimeoutError):
            async with asyncio.timeout(WAIT_S):
                await self._partitions.get(number).catch_up()
            return True
        return False

    def _applied_end(self, number: int) -> int:
        state = self._view.store.partitions.get(number)
        return 0 if state is None else state.vector.get(self._view.region, 0)

    async def _is_applied(self, number: int, end: int, wait_s: float | None = WAIT_S) -> bool:
        return await self._view.progress.until(lambda: self._applied_end(number) >= end, wait_s)


async def settle(
    view: StateView, partition: OwnedPartition, *, with_amendments: bool = False
) -> None:
    """Wait a moment for `OwnedPartition.settle`, or raise `NotYetError`."""
    try:
        async with asyncio.timeout(WAIT_S):
            await partition.settle(with_amendments=with_amendments)
    except (TimeoutError, LogError) as error:
        text = f"{str(error) or 'earlier changes of this region are not applied yet'}: try again"
        raise NotYetError(view.progress.explain(text, view.region, partition.number)) from error


def _reviewed(dot: Dot, review: _Review | None) -> Outcome:
    if review is None:
        text = "the change is stored, but whether it fits its entity is not decided yet: read it"
        return Failure.of(OutcomeUnknownError(text))
    error = review[0].refusal(dot.offset, dot.change_index)
    return dot if error is None else Failure.of(error)


def _without_owner(change: Written, partition: int) -> Written:
    """Return a change that can be written without knowing its entity."""
    if TTL in change:
        raise PartitionNotHeldError(
            f"{TTL} depends on the merge rules, and partition {partition} has no reachable owner: "
            "try again"
        )
    for delta in [] if "document" in change else field_deltas(change):
        if has_index(delta["path"]):
            raise PartitionNotHeldError(
                f"path = {delta['path']!r:.200} may lead into an array, and partition {partition} "
                "has no reachable owner: try again"
            )
    return change
