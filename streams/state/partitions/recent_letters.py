"""Tells a node's status which regions' state records have lately become dead letters."""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.state.records.dead_letters import Letter
from streams.topics import APPLIED, REPLICA, STATE

WARNING_S: Final = 600.0  # after an origin's last letter
FLOOD_S: Final = 60.0
FLOOD_LETTERS: Final = 1_000  # within that time; fewer delay nothing


@dataclass(slots=True)
class _Spell:
    """The letters of one origin, with no pause of `WARNING_S` between them.

    Attributes:
        window_s: When the present window of `FLOOD_S` began.
        window_count: The letters since then.
        earlier_changes: The origin's changes that had been applied by then.
    """

    reasons: Counter[str] = field(default_factory=Counter)
    last_s: float = 0.0
    window_s: float = 0.0
    window_count: int = 0
    earlier_changes: int = 0


class RecentLetters:
    """A node's recent dead letters; `changes` is a live count of applied changes, by origin."""

    def __init__(self, changes: Counter[str]) -> None:
        self._changes = changes
        self._spells: dict[str, _Spell] = {}

    def note(self, letters: Sequence[Letter]) -> None:
        """Note a batch that was written. Tables report their own letters."""
        now_s = time.monotonic()
        counts = Counter(
            [(one.origin, one.error.reason) for one in letters if one.place.topic in APPLIED]
        )
        self._forget_old(now_s)
        for (origin, reason), count in counts.items():
            spell = self._spells.setdefault(origin, _Spell())
            if not spell.reasons or now_s >= spell.window_s + FLOOD_S:
                spell.window_s, spell.window_count = now_s, 0
                spell.earlier_changes = self._changes[origin]
            spell.reasons[reason] += count
            spell.window_count += count
            spell.last_s = now_s

    def problems(self) -> Iterator[Problem]:
        """Warn of each origin that has had letters within `WARNING_S`."""
        self._forget_old(time.monotonic())
        for origin, spell in sorted(self._spells.items()):
            source = f"{STATE} in {origin}" if origin else REPLICA
            reasons = ", ".join(f"{count:,} {name}" for name, count in spell.reasons.most_common())
            cause = f"records of {source} were set aside as dead letters: {reasons}"
            yield Problem("state", ProblemKind.DEAD_LETTERS, Severity.WARNING, cause)

    def explained(self, delay: Problem, origin: str) -> Problem:
        """Blame a delay of an origin's state on its letters, if they are much of what it writes."""
        spell = self._spells.get(origin)
        if spell is None or time.monotonic() >= spell.last_s + FLOOD_S:
            return delay
        change_count = self._changes[origin] - spell.earlier_changes
        if spell.window_count < max(FLOOD_LETTERS, change_count // 2):
            return delay
        cause = f"{delay.cause}, while a flood of invalid records becomes dead letters"
        remedy = f"stop or correct their producer in {origin}: see `dwcp deadletter list`"
        return replace(delay, cause=cause, remedy=remedy)

    def _forget_old(self, now_s: float) -> None:
        spells = self._spells.items()
        self._spells = {origin: one for origin, one in spells if now_s < one.last_s + WARNING_S}
