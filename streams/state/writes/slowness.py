"""Tells which partitions store their writes far more slowly than another one does. Pure.

A round that stayed with them would pass their delay on to all writes. If all partitions are slow,
Kafka or the node is, and staying keeps the writers together. So only a quick partition's later
write is evidence: an earlier one may have met another load.
"""

from collections import defaultdict
from typing import Final

_FACTOR: Final = 4  # times the usual time of another partition
_VALID_S: Final = 1.0  # for how long one comparison counts
_WEIGHT: Final = 1 / 3  # of one round in a partition's usual time


class Slowness:
    """A partition that usually takes up to `harmless_s` is never slow."""

    def __init__(self, harmless_s: float) -> None:
        self._harmless_s = harmless_s
        self._usual_s: defaultdict[int, float] = defaultdict(float)
        self._slow_until_s: dict[int, float] = {}

    def note_stored(self, partition: int, now_s: float, took_s: float) -> None:
        """Note how long a round's append and confirmation took."""
        self._usual_s[partition] += _WEIGHT * (took_s - self._usual_s[partition])
        limit_s = max(self._harmless_s, _FACTOR * self._usual_s[partition])
        for other, usual_s in self._usual_s.items():
            if usual_s > limit_s:
                self._slow_until_s[other] = now_s + _VALID_S

    def slow_partitions(self, now_s: float) -> set[int]:
        """Return their numbers."""
        return {number for number, until_s in self._slow_until_s.items() if now_s < until_s}
