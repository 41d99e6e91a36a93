"""The nodes that have dropped out of a region's consumer group. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from streams.ownership.assignment import Owner

REMEMBERED_S: Final = 86_400.0  # a dead node may never return
REMEMBERED_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class Departures:
    """When each node was first missed. It never changes, so two threads may share it."""

    members: frozenset[Owner] = frozenset()
    missed_s: Mapping[Owner, float] = field(default_factory=dict)

    def after(self, generation: Iterable[Owner], now_s: float) -> "Departures":
        """Follow a rebalance. A node is back once one of its name joins, at whatever address."""
        members = frozenset(generation)
        joined = {owner.node for owner in members - self.members}
        missed_s = {**self.missed_s, **dict.fromkeys(sorted(self.members - members), now_s)}
        away = [(owner, at_s) for owner, at_s in missed_s.items() if owner.node not in joined]
        return Departures(members, dict(away[-REMEMBERED_MAX:]))

    def recent(self, now_s: float) -> list[Owner]:
        """Return the nodes that left within `REMEMBERED_S` and are not back."""
        return [owner for owner, at_s in self.missed_s.items() if now_s - at_s < REMEMBERED_S]
