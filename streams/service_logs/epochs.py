"""Epochs of a log, and how their histories descend from each other. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

LINEAGE_MAX: Final = 64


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

    def last_shared_index(self, other: "Lineage") -> int:
        """Return the last index that two conflicting histories have both inherited."""
        for ours in reversed(self.ancestors):
            if theirs := other.ancestor(ours.epoch):
                return min(ours.last_index, theirs.last_index)
        return -1

    def successor(self, epoch: Epoch, taken: Ancestor, others: Iterable["Lineage"]) -> "Lineage":
        """Return the lineage of a takeover that continues this history, and gives up the others."""
        discarded = set(self.discarded)
        for other in others:
            epochs = [other.epoch, *other.discarded, *(older.epoch for older in other.ancestors)]
            discarded.update(filter(self.conflicts_with, epochs))
        ancestors = (*self.ancestors, taken)
        return Lineage(epoch, ancestors[-LINEAGE_MAX:], tuple(sorted(discarded)[-LINEAGE_MAX:]))
