"""Keeps track of what changed rules have left behind: missing changes, and excluded values."""

import time
from collections.abc import Collection, Iterator
from typing import Final

import structlog

from schemas.partitioning import key_space_of
from streams.federation.gaps import Gaps
from streams.federation.io.directory_store import DirectoryStore
from streams.monitoring.problems import Problem
from streams.state.crdt.entity import Entity
from streams.state.gossip.gaps import gap_problems, holding_problems
from streams.state.repair.excluded import ExcludedScan, exclusions
from streams.state.repair.refiller import OpenGaps
from streams.state.repair.rulebook import Rulebook
from streams.state.repair.transfer import StateTransfers

log = structlog.get_logger(__name__)

STEP_S: Final = 0.4
PATIENCE_S: Final = 120.0  # for a refill after a rule was removed; then anti-entropy goes on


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
        self._due_s = 0.0
        self._lifted_s: dict[str, float] = {}

    def review(self) -> None:
        """Take a short step. Call it regularly; without restrictions it does nothing."""
        if (now_s := time.monotonic()) < self._due_s:
            return
        self._due_s = now_s + STEP_S
        entries = self._store.directory.entries.values()
        is_restricted = self._view.store.resident or not all(e.is_replicated for e in entries)
        is_idle = not (is_restricted or self.lifted())
        if is_idle and self._was_idle:
            return
        self._was_idle = is_idle
        book, states = self._transfers.rulebook(), self._view.store.partitions
        self.open_gaps.review(self._with_lifted(book))
        for state in states.values():
            for origin in self._transfers.private_writes.origins(book, state):
                if not state.buckets_ahead:  # else it is not known yet
                    self._store.note_gaps(origin, Gaps(has_left_writes=True))
        if thinned := self._scan.step(exclusions(book), states, now_s):
            self._note_dropped(book, thinned)

    def problems(self) -> Iterator[Problem]:
        """Yield the warnings."""
        store = self._view.store
        if any(gaps.missed or gaps.is_left_out for gaps in self._store.gaps.values()):
            book = self._with_lifted(self._transfers.rulebook())
            yield from gap_problems(book, store.partition_count)
        yield from holding_problems(store.region, self._scan.counts(store.partitions.keys()))

    def unrefilled(self, partition: int) -> set[str]:
        """Return the key-spaces of a partition that anti-entropy must leave to the refill.

        It takes a gap for damage, and would undo a withheld delete, discard or add at its origin.
        """
        if not (lifted := self.lifted()):
            return set()
        book = self._transfers.rulebook()._replace(restricted=lifted)
        return {name for origin in book.gaps for name in book.missing(origin, [partition])}

    def is_refilling(self, partition: int) -> bool:
        """Tell whether a partition's fingerprint is expected to differ from other regions'."""
        return bool(self.unrefilled(partition))

    def is_busy(self, partition: int) -> bool:
        """Tell whether a refill is under way, whose every entity a comparison would find."""
        now_s, progressed_s = time.monotonic(), self.open_gaps.progressed_s
        return any(
            now_s - max(self._lifted_s[name], progressed_s.get(name, 0.0)) < PATIENCE_S
            for name in self.unrefilled(partition)
        )

    def lifted(self) -> set[str]:
        """Return the key-spaces with gaps that no rule names any more."""
        store, now_s = self._view.store, time.monotonic()
        names = {
            name
            for gaps in self._store.gaps.values()
            for name in gaps.missed
            if name not in store.resident
            if not all(gaps.is_refilled(name, number) for number in range(store.partition_count))
        }
        self._lifted_s = {name: self._lifted_s.get(name, now_s) for name in names}
        return names

    def _with_lifted(self, book: Rulebook) -> Rulebook:
        return book._replace(restricted={*book.restricted, *self.lifted()})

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
