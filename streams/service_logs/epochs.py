"""Epochs of a log, and how their histories descend from each other. Pure."""

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

LINEAGE_MAX: Final = 64
OVERWRITES_MAX: Final = 2 * LINEAGE_MAX


@dataclass(frozen=True, slots=True, order=True)
class Epoch:
    """One region's time as origin. The name orders takeovers that did not hear of each other."""

    number: int = 0
    origin: str = ""

    def __bool__(self) -> bool:
        """A log without failover has no epoch."""
        return self.number > 0

    def __str__(self) -> str:
        return f"epoch {self.number} of {self.origin}"


@dataclass(frozen=True, slots=True)
class Ancestor:
    """An epoch whose first `position` records were taken over."""

    epoch: Epoch
    position: int
    last_index: int


@dataclass(frozen=True, slots=True)
class Succession:
    """A finished takeover. `at_ms` is the time of its last record, which all copies keep."""

    at_ms: int
    log: str
    epoch: Epoch
    taken: Ancestor


@dataclass(frozen=True, slots=True)
class Lineage:
    """Where a history comes from.

    Attributes:
        ancestors: The oldest first.
        discarded: Conflicting epochs that a forced takeover has given up.
    """

    epoch: Epoch = Epoch()
    ancestors: tuple[Ancestor, ...] = ()
    discarded: tuple[Epoch, ...] = ()

    def ancestor(self, epoch: Epoch) -> Ancestor | None:
        """Return how much of an epoch this history has inherited, if any."""
        return next((ancestor for ancestor in self.ancestors if ancestor.epoch == epoch), None)

    def conflicts_with(self, earlier: Epoch) -> bool:
        """Tell whether this history began without knowing of an earlier takeover."""
        if not earlier or earlier >= self.epoch or earlier in self.discarded:
            return False
        is_forgotten = len(self.ancestors) == LINEAGE_MAX and earlier < self.ancestors[0].epoch
        return not is_forgotten and self.ancestor(earlier) is None

    def successor(self, epoch: Epoch, taken: Ancestor, others: Iterable["Lineage"]) -> "Lineage":
        """Return the lineage of a takeover that continues this history, and gives up the others."""
        discarded = set(self.discarded)
        for other in others:
            epochs = [other.epoch, *other.discarded, *(older.epoch for older in other.ancestors)]
            discarded.update(filter(self.conflicts_with, epochs))
        ancestors = (*self.ancestors, taken)
        return Lineage(epoch, ancestors[-LINEAGE_MAX:], tuple(sorted(discarded)[-LINEAGE_MAX:]))


@dataclass(frozen=True, slots=True)
class Overwrite:
    """The record at a position of an epoch replaced the entries from `index` on."""

    epoch: int
    position: int
    index: int


def with_overwrite(earlier: Iterable[Overwrite], latest: Overwrite) -> tuple[Overwrite, ...]:
    """Keep what tells the lowest index that was replaced since any position.

    Beyond `OVERWRITES_MAX`, two of one epoch are merged. That can only make the index too low.
    """
    kept = [*(each for each in earlier if each.index < latest.index), latest]
    if len(kept) > OVERWRITES_MAX:
        for place, (first, second) in enumerate(itertools.pairwise(kept)):
            if first.epoch == second.epoch:
                return (*kept[:place], replace(second, index=first.index), *kept[place + 2 :])
    return tuple(kept[-OVERWRITES_MAX:])


def last_inherited_index(
    ours: Sequence[Ancestor], theirs: Sequence[Ancestor], overwrites: Iterable[Overwrite]
) -> int:
    """Return the last index that two histories had when they parted, and neither has replaced."""
    their_parts = {ancestor.epoch: ancestor for ancestor in theirs}
    common = [ancestor for ancestor in ours if ancestor.epoch in their_parts]
    if not common:
        return -1
    fork = min(common[-1], their_parts[common[-1].epoch], key=lambda part: part.position)
    since = (fork.epoch.number, fork.position)
    kept = [each.index - 1 for each in overwrites if (each.epoch, each.position) >= since]
    return min([fork.last_index, *kept])
