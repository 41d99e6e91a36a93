"""Times in buckets 5 % wide: quantiles of millions of samples in a few kilobytes. Pure."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from itertools import accumulate
from typing import Any, Final

_STEP: Final = 1.05
_BUCKETS: Final = 280  # 1.05 ** 280 ms is about 14 minutes
BOUNDS_MS: Final = [_STEP**number for number in range(_BUCKETS)]


class Histogram:
    """Counts of times in milliseconds; those below 1 ms share the first bucket."""

    def __init__(self) -> None:
        self.counts = [0] * _BUCKETS
        self.sum_ms = 0.0

    def observe(self, samples_ms: Iterable[float]) -> None:
        """Add samples."""
        for sample_ms, count in Counter(samples_ms).items():  # those of a batch are much alike
            self.counts[min(bisect_left(BOUNDS_MS, sample_ms), _BUCKETS - 1)] += count
            self.sum_ms += max(0.0, sample_ms) * count

    def add(self, counts: Iterable[int]) -> None:
        """Add another histogram's counts."""
        self.counts = [ours + theirs for ours, theirs in zip(self.counts, counts, strict=True)]

    @property
    def count(self) -> int:
        """Number of samples."""
        return sum(self.counts)

    def quantile_ms(self, share: float) -> float:
        """Return the upper bound of the bucket that holds the quantile; 0 without samples."""
        if not self.count:
            return 0.0
        place = bisect_left([*accumulate(self.counts)], share * self.count)
        return round(BOUNDS_MS[min(place, _BUCKETS - 1)], 1)

    def to_json(self) -> dict[str, Any]:
        """Return count, quantiles and the sparse counts."""
        return {
            "count": self.count,
            "p50": self.quantile_ms(0.5),
            "p99": self.quantile_ms(0.99),
            "buckets": {number: count for number, count in enumerate(self.counts) if count},
        }
