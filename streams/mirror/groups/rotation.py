"""Spreads the periodic recheck of unchanged consumer groups over several rounds. Pure."""

import itertools
import math
from collections.abc import Collection, Iterable
from typing import Final

PER_ROUND_MIN: Final = 16
ROUNDS: Final = 8  # in which every group has had its turn
RECENT_ROUNDS: Final = 4  # among many groups, one that was handled so recently misses its turn


class Rotation:
    """Remembers which names have waited longest."""

    def __init__(self) -> None:
        self._waiting: dict[str, int] = {}  # with the round of its last change
        self._round = 0

    def due(self, names: Collection[str]) -> set[str]:
        """Begin a round; returns the names that are new, and those whose turn it is."""
        self._round += 1
        waiting = {name: changed for name, changed in self._waiting.items() if name in names}
        count = max(PER_ROUND_MIN, math.ceil(len(names) / ROUNDS))
        turns = [*itertools.islice(waiting, count), *(n for n in names if n not in waiting)]
        for name in turns:
            waiting[name] = waiting.pop(name, -RECENT_ROUNDS)
        self._waiting = waiting
        if len(names) <= PER_ROUND_MIN:
            return {*turns}
        return {name for name in turns if self._round - waiting[name] > RECENT_ROUNDS}

    def note_changes(self, names: Iterable[str]) -> None:
        """Note the names that this round handles out of turn."""
        self._waiting.update({name: self._round for name in names if name in self._waiting})
