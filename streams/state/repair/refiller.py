"""Asks neighbours for what residency has withheld and now allows; see `refill`."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

import structlog

from connectors.timing import wait_for_event
from streams.federation.gaps import Gaps
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.repair.parcels import Order
from streams.state.repair.refill import (
    Checkpoint,
    Delivery,
    Gap,
    Mending,
    Refill,
    may_help,
    selection,
)
from streams.state.repair.rulebook import Rulebook
from streams.state.repair.transfer import StateTransfers
from streams.topics import REPLICA, STATE

log = structlog.get_logger(__name__)

LEAD_S: Final = 2.0  # for the neighbour to apply what we have at a checkpoint
CATCH_UP_S: Final = 3.0  # for us to apply what it had
ANSWER_S: Final = 60.0
PAUSE_MAX_S: Final = 60.0
CHECKPOINTS_MAX: Final = 32


class OpenGaps:
    """The gaps of a node's partitions that a refill could mend now.

    Attributes:
        mendings: What is left of each.
        changed: Set, and replaced, when there is a new one.
        progressed_s: By key-space, when a parcel last brought something.
        turns: By key-space and partition. Sessions queue, so a useless one starves no other.
    """

    def __init__(self, transfers: StateTransfers) -> None:
        self.transfers = transfers
        self.mendings: dict[Gap, Mending] = {}
        self.changed = asyncio.Event()
        self.progressed_s: dict[str, float] = {}
        self.turns = defaultdict[tuple[str, int], asyncio.Lock](asyncio.Lock)
        self._states: dict[int, PartitionState] = {}

    def review(self, book: Rulebook) -> None:
        """Follow rules, gaps and partitions. Call it regularly."""
        earlier, self.mendings = self.mendings, {}
        states = {n: owned.state for n, owned in self.transfers.partitions.active.items()}
        for origin in [origin for origin in book.gaps if book.missing(origin, states)]:
            for number, state in states.items():
                for name in book.missing(origin, [number]):
                    gap = Gap(name, number, origin, book.gaps[origin].until_ms.get(name, 0))
                    # Until then, records with such gaps may still come.
                    is_over = state.heard_ms.get(origin, 0) > gap.until_ms
                    if is_over or origin not in book.sharing:
                        # A recovered partition lacks the joins that were in no snapshot.
                        is_same = gap in earlier and self._states.get(number) is state
                        self.mendings[gap] = earlier[gap] if is_same else Mending()
        self._states = states if self.mendings else {}
        if self.mendings.keys() - earlier.keys():
            self.changed.set()
            self.changed = asyncio.Event()


class Refiller:
    """Refills from one session.

    Args:
        gaps: Those of the node.
        peer: The giver's region.
        partitions: Of the session.
        ask: Sends an order.
        is_forked: Tells whether the peer has another history of a partition.
    """

    def __init__(
        self,
        gaps: OpenGaps,
        peer: str,
        partitions: Collection[int],
        ask: Callable[[Order], None],
        is_forked: Callable[[int], bool],
    ) -> None:
        self._gaps = gaps
        self._transfers = gaps.transfers
        self._peer = peer
        self._partitions = partitions
        self._ask = ask
        self._is_forked = is_forked
        self._awaited: tuple[Order, asyncio.Future[Delivery]] | None = None
        self._round_count = 0
        self._merge_counts: dict[int, int] = {}  # by partition, as this round has left them

    def on_delivery(self, delivery: Delivery) -> None:
        """Take a parcel. One that answers an earlier order is dropped."""
        if self._awaited is None:
            return
        (order, answer), label = self._awaited, delivery.label
        is_asked = (
            delivery.partition == order.partition
            and label.buckets == order.buckets[: len(label.buckets)]
            and tuple(label.vectors) == order.selection.key_spaces
        )
        if is_asked and not answer.done():
            answer.set_result(delivery)

    async def run(self) -> None:
        """Refill until cancelled; raises the `DwcpError` of our Kafka."""
        pause_s = LEAD_S
        while True:
            changed = self._gaps.changed
            has_progressed = await self._round()
            pause_s = LEAD_S if has_progressed else min(2 * pause_s, PAUSE_MAX_S)
            if await wait_for_event(changed, pause_s if self._gaps.mendings else None):
                pause_s = LEAD_S

    async def _round(self) -> bool:
        """Go through all gaps. To bound the cost, a key-space ends at a useless parcel."""
        mendings = self._helped()
        if not mendings:
            return False
        active = self._transfers.partitions.active
        numbers = sorted({gap.partition for gap in mendings} & active.keys())
        self._round_count += 1
        turn = self._round_count % max(1, len(numbers))
        begun = [(active[n], _checkpoint(active[n])) for n in numbers[turn:] + numbers[:turn]]
        self._merge_counts = {number: active[number].state.merges for number in numbers}
        await asyncio.sleep(LEAD_S)
        has_progressed = False
        for name in sorted({gap.key_space for gap in mendings}):
            for owned, checkpoint in begun:
                place = name, owned.number
                wanted = {gap: mendings[gap] for gap in mendings if gap[:2] == place}
                if not wanted:
                    continue
                async with self._gaps.turns[place]:
                    is_useful = await self._refill(owned, name, wanted, checkpoint)
                    await self._store_mended(owned, wanted)
                if not is_useful:
                    break
                has_progressed = True
        return has_progressed

    def _helped(self) -> dict[Gap, Mending]:
        if not self._gaps.mendings:
            return {}
        book = self._transfers.rulebook()
        return {
            gap: mending
            for gap, mending in self._gaps.mendings.items()
            if gap.partition in self._partitions and may_help(book, self._peer, gap)
        }

    async def _refill(
        self, owned: OwnedPartition, name: str, wanted: dict[Gap, Mending], first: Checkpoint
    ) -> bool:
        """Ask for each bucket once, while that brings something; tell whether it did."""
        left = [*dict.fromkeys(bucket for mending in wanted.values() for bucket in mending.buckets)]
        checkpoints, is_useful = [first], not left
        while left:
            checkpoints = [first, *checkpoints[-CHECKPOINTS_MAX:], _checkpoint(owned)]
            asked = left if is_useful else left[:1]
            delivery = await self._fetch(owned, name, asked)
            if delivery is None:
                break
            has_progressed = False
            for bucket in delivery.entities:  # a small parcel can meet a million of our entities
                has_progressed |= self._join(owned, name, wanted, delivery, bucket, checkpoints)
                await asyncio.sleep(0)
            if not has_progressed:
                break
            self._gaps.progressed_s[name] = time.monotonic()
            is_useful, left = True, left[len(delivery.label.buckets) :]
        return is_useful

    async def _fetch(self, owned: OwnedPartition, name: str, buckets: list[int]) -> Delivery | None:
        wanted = selection(self._transfers.rulebook(), name)
        order = Order(
            partition=owned.number, buckets=tuple(buckets), selection=wanted, is_refill=True
        )
        answer: asyncio.Future[Delivery] = asyncio.get_running_loop().create_future()
        self._awaited = order, answer
        self._ask(order)
        try:
            async with asyncio.timeout(ANSWER_S):
                delivery = await answer
        except TimeoutError:
            return None
        applied, progress = delivery.label.applied or {}, self._transfers.partitions.view.progress
        await progress.until(lambda: not owned.state.lacking(applied, (), 0), CATCH_UP_S)
        if self._is_held(owned):
            await owned.tell_guards(delivery.entities)
        return delivery

    def _join(
        self,
        owned: OwnedPartition,
        name: str,
        wanted: dict[Gap, Mending],
        delivery: Delivery,
        bucket: int,
        checkpoints: list[Checkpoint],
    ) -> bool:
        """Join a bucket of a parcel, and tell whether that was progress."""
        book, state, label = self._transfers.rulebook(), owned.state, delivery.label
        if not self._is_held(owned) or self._is_forked(owned.number):
            return False
        if state.merges != self._merge_counts[owned.number]:  # such changes leave no places
            return False
        if book.unknown(label.terms) or not book.allows(self._peer, name, book.region):
            return False
        alone = label.model_copy(update={"buckets": (bucket,)})
        refill = Refill(book, state, name, alone, checkpoints)
        changed, doubtful = refill.join(bucket, delivery.entities[bucket])
        self._transfers.partitions.view.notify(changed)
        has_progressed = bool(changed)
        for gap, mending in wanted.items():
            has_progressed |= mending.note(refill, gap.origin, bucket, doubtful)
        self._merge_counts[owned.number] = state.merges
        return has_progressed

    async def _store_mended(self, owned: OwnedPartition, wanted: dict[Gap, Mending]) -> None:
        """No log has what was joined, so a gap counts as mended only after a snapshot."""
        if self._is_held(owned) and owned.has_unsaved_merges:
            await owned.snapshot()
        if not self._is_held(owned) or owned.has_unsaved_merges:
            return
        for gap in [gap for gap, mending in wanted.items() if not mending.buckets]:
            refilled = Gaps(refilled_ms={gap.key_space: {gap.partition: gap.until_ms}})
            await self._transfers.store_rules({gap.origin: refilled})
            log.info("state.refilled", peer=self._peer, **gap._asdict())

    def _is_held(self, owned: OwnedPartition) -> bool:
        return self._transfers.partitions.active.get(owned.number) is owned


def _checkpoint(owned: OwnedPartition) -> Checkpoint:
    return Checkpoint(dict(owned.state.vector), owned.positions[STATE], owned.positions[REPLICA])
