"""Keeps track of what changed rules have left behind: missing changes, and excluded values."""

import time
from collections.abc import Collection, Iterator

import structlog

from schemas.partitioning import key_space_of
from streams.monitoring.problems import Problem
from streams.state.crdt.entity import Entity
from streams.state.gossip.directory_store import DirectoryStore
from streams.state.gossip.gaps import gap_problems, holding_problems
from streams.state.repair.excluded import ExcludedScan, exclusions
from streams.state.repair.refiller import OpenGaps
from streams.state.repair.rulebook import Gaps, Rulebook
from streams.state.repair.transfer import StateTransfers

log = structlog.get_logger(__name__)


class Leftovers:
    """Those of one node. It drops the excluded values of the key-spaces `dropped`."""

    def __init__(
        self, transfers: StateTransfers, store: DirectoryStore, dropped: Collection[str]
    ) -> None:
        self.open_gaps = OpenGaps(transfers)
        self._transfers = transfers
        self._store = store
        self._view = transfers.partitions.view
        self._scan = ExcludedScan(dropped)
        self._was_idle = True

    def review(self) -> None:
        """Take a short step. Call it regularly; without restrictions it does nothing."""
        entries = self._store.directory.entries.values()
        is_idle = not self._view.store.resident and all(e.is_replicated for e in entries)
        if is_idle and self._was_idle:
            return
        self._was_idle = is_idle
        book, states = self._transfers.rulebook(), self._view.store.partitions
        self.open_gaps.review(book)
        for state in states.values():
            for origin in self._transfers.private_writes.origins(book, state):
                if not state.buckets_ahead:  # else it is not known yet
                    self._store.note_gaps(origin, Gaps(has_left_writes=True))
        if thinned := self._scan.step(exclusions(book), states, time.monotonic()):
            self._note_dropped(book, thinned)

    def problems(self) -> Iterator[Problem]:
        """Yield the warnings."""
        store = self._view.store
        if self._store.gaps:
            yield from gap_problems(self._transfers.rulebook(), store.partition_count)
        yield from holding_problems(store.region, self._scan.counts(store.partitions.keys()))

    def _note_dropped(self, book: Rulebook, thinned: list[Entity]) -> None:
        """A dropped value may have replaced one that we may hold."""
        self._view.notify(thinned)
        log.warning("state.dropped", entities=len(thinned))
        now_ms = time.time_ns() // 1_000_000
        for name in sorted({key_space_of(entity.entity_id) for entity in thinned}):
            for origin in sorted(book.rules):
                self._store.note_gaps(origin, Gaps(thinned=(name,)))
                if book.allows(origin, name, book.region):
                    self._store.note_gaps(origin, Gaps.missing([name], now_ms))
