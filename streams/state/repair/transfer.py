"""State for a region that logs do not go back far enough for: it joined late, or was away too long.

The region whose log begins too late offers its entities. The other one takes each partition from
one region at a time, and joins the buckets to its own. Each bucket says by its vectors what is in
it. So nothing that is here comes twice, also after a restart, and when all buckets are here the
logs go on from what all of them hold.

An offer stands as long as its session. What one giver lacks or withholds comes from the next.
"""

import contextlib
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import structlog

from schemas.errors import LinkError, MalformedMessageError
from streams.federation.gaps import Gaps
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.repair.parcels import Order, Selection
from streams.state.repair.planning import StateOffer, awaited_peers, plan
from streams.state.repair.private import PrivateWrites
from streams.state.repair.progress import Blocked, Cause, Progress, ProgressRow
from streams.state.repair.rulebook import Rulebook

log = structlog.get_logger(__name__)

OFFERS_MAX: Final = 4_096  # for one partition
SECOND_CHOICE_S: Final = 5.0  # lets others go before a giver that may have lost writes
RETRY_S: Final = 30.0  # after a giver had less than it offered


class Source(Protocol):
    """A session that can take state."""

    def begin(self, order: Order, progress: Progress) -> None:
        """Take these buckets, and keep the progress current."""

    def end(self, partition: int) -> None:
        """Tell the giver that all are here and durable."""


@dataclass(slots=True)
class _Standing:
    source: Source
    offer: StateOffer
    due_s: float
    has_fallen_short: bool = False


class _Running(NamedTuple):
    standing: _Standing
    order: Order
    progress: Progress


class StateTransfers:
    """What a node takes from peers, and what it gives them.

    Args:
        partitions: The state.
        restart: Lets all sessions begin anew: peers go on with their logs, or offer state again.
        rulebook: Returns what is known of residency now.
        store_rules: Makes that durable, with further gaps by origin.
        is_current: Tells whether we have caught up with a peer's log in a partition.

    Attributes:
        too_large_s: By peer and partition, when an entity last was too large for a peer of 0.8.0.
    """

    def __init__(
        self,
        partitions: PartitionManager,
        restart: Callable[[], None],
        rulebook: Callable[[], Rulebook],
        store_rules: Callable[[Mapping[str, Gaps]], Awaitable[None]],
        is_current: Callable[[str, int], bool],
    ) -> None:
        self.partitions = partitions
        self.rulebook = rulebook
        self.store_rules = store_rules
        self.private_writes = PrivateWrites()
        self.too_large_s: dict[tuple[str, int], float] = {}
        self._restart = restart
        self._is_current = is_current
        self._must_restart = False
        self._offers: dict[int, dict[tuple[Source, str], _Standing]] = {}
        self._running: dict[int, _Running] = {}
        self._blocked: dict[int, dict[str, Blocked]] = {}
        self._giving: list[Iterable[Progress]] = []
        partitions.add_transfer_listener(self._on_reached)

    def taking(self) -> list[Progress]:
        """Return the partitions on their way here."""
        return [self._running[partition].progress for partition in sorted(self._running)]

    def giving(self) -> list[Progress]:
        """Return the partitions on their way to peers."""
        rows = (progress for session in self._giving for progress in session)
        return sorted(rows, key=lambda progress: (progress.peer, progress.partition))

    def blocked(self, origin: str, partition: int) -> Blocked | None:
        """Return why no offer can replace an origin's expired records, if that is so."""
        return self._blocked.get(partition, {}).get(origin)

    def to_json(self) -> list[ProgressRow]:
        """Return `taking` for status."""
        return [progress.to_json() for progress in self.taking()]

    @contextlib.contextmanager
    def showing(self, given: Iterable[Progress]) -> Iterator[None]:
        """Include a live view of one session's transfers in `giving`."""
        self._giving.append(given)
        try:
            yield
        finally:
            self._giving.remove(given)

    def on_offer(self, source: Source, partition: int, offer: StateOffer) -> None:
        """Take up an offer, now or later."""
        offers = self._offers.setdefault(partition, {})
        if len(offers) >= OFFERS_MAX:
            raise MalformedMessageError(f"over {OFFERS_MAX} offers for partition {partition}")
        is_second_choice = offer.share(self.rulebook(), Selection()).may_hide_writes
        due_s = time.monotonic() + (SECOND_CHOICE_S if is_second_choice else 0)
        offers.setdefault((source, offer.origin), _Standing(source, offer, due_s)).offer = offer
        self._review(partition)

    def leave(self, source: Source) -> None:
        """Let others give what a session did not give to its end."""
        for partition, offers in self._offers.items():
            self._offers[partition] = {key: offers[key] for key in offers if key[0] is not source}
        for partition, running in [*self._running.items()]:
            if running.standing.source is source:
                del self._running[partition]

    def review(self) -> None:
        """End and begin transfers. Call it regularly, because rules and members change."""
        for partition in sorted(self._offers):
            self._review(partition)
        if self._must_restart and not self._running:
            self._must_restart = False
            self._offers.clear()
            self._blocked.clear()
            self._restart()

    def _review(self, partition: int) -> None:
        earlier = self._blocked.pop(partition, {})
        if (owned := self.partitions.active.get(partition)) is None:
            return
        if ended := self._running.get(partition):
            if ended.progress.buckets_left or owned.has_unsaved_merges:
                return
            del self._running[partition]
            log.info("state.taken", **ended.progress.to_json())
            with contextlib.suppress(LinkError):  # that session is ending by itself
                ended.standing.source.end(partition)
        blocked = self._choose(partition, ended)
        for origin, reason in blocked.items():
            if earlier.get(origin) != reason:
                text = f"{reason.text}: {reason.remedy}"
                log.warning("state.refused", partition=partition, peer=reason.peer, text=text)
        self._blocked[partition] = blocked

    def _choose(self, partition: int, ended: _Running | None) -> dict[str, Blocked]:
        """Begin with the first offer that brings something; else return what blocks each origin."""
        state, now_s = self.partitions.get(partition).state, time.monotonic()
        standings = sorted(self._offers[partition].values(), key=lambda standing: standing.due_s)
        offers = [standing.offer for standing in standings]
        blocked = {}
        for standing in standings:
            offer = standing.offer
            if state.vector.get(offer.origin, 0) >= offer.start:
                self._must_restart |= offer.origin == offer.peer  # it has stopped sending its log
                continue
            book = self.rulebook()
            awaited = awaited_peers(book, offer, offers, lambda p: self._is_current(p, partition))
            match plan(book, state, offer, offers):
                case Blocked() as reason:
                    blocked[offer.origin] = reason
                case Order() as order if ended and ended[:2] == (standing, order):
                    standing.due_s = now_s + RETRY_S
                    standing.has_fallen_short = True
                case Order() if awaited:
                    blocked[offer.origin] = Blocked(Cause.OVERWRITTEN, offer.peer, awaited)
                case Order() as order if standing.due_s <= now_s:
                    self._begin(standing, order)
                    return {}
                case Order() if standing.has_fallen_short:
                    blocked[offer.origin] = Blocked(Cause.POSTPONED, offer.peer)
        return blocked

    def _begin(self, standing: _Standing, order: Order) -> None:
        partition, peer = order.partition, standing.offer.peer
        log.info("state.wanted", partition=partition, peer=peer, buckets=len(order.buckets))
        progress = Progress(partition, peer, len(order.buckets))
        self._running[partition] = _Running(standing, order, progress)
        with contextlib.suppress(LinkError):  # that session is ending by itself
            standing.source.begin(order, progress)

    def _on_reached(self, _partition: int) -> None:
        """A snapshot has moved a partition's offsets."""
        self._must_restart = True
        self.review()
