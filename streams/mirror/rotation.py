"""Spreads the periodic recheck of unchanged consumer groups over several rounds. Pure."""

import itertools
import math
from collections.abc import Collection
from typing import Final

PER_ROUND_MIN: Final = 16
ROUNDS: Final = 8  # in which every group has had its turn


class Rotation:
    """Remembers which names have waited longest."""

    def __init__(self) -> None:
        self._waiting: dict[str, None] = {}

    def due(self, names: Collection[str]) -> set[str]:
        """Return the names that are new, and those whose turn it is."""
        waiting = {name: None for name in self._waiting if name in names}
        count = max(PER_ROUND_MIN, math.ceil(len(names) / ROUNDS))
        due = [*itertools.islice(waiting, count), *(name for name in names if name not in waiting)]
        for name in due:
            waiting[name] = waiting.pop(name, None)
        self._waiting = waiting
        return {*due}
