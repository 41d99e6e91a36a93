"""What a link carried so far: moving averages, which begin anew when it moves to another level."""

import math
from dataclasses import dataclass, field
from typing import Final

MEMORIES: Final = (1.4, 3.0, 10.0, 30.0, 100.0, 300.0)  # samples
_SHORT: Final = 1  # the average that a new level begins with: three samples
_LONG: Final = -2  # the one that says what the level was

# Page's cumulative sum: standard deviations off the level, less one a sample, on the same side.
_SHIFT: Final = 30.0
_STEP_MAX: Final = 4.0  # so that it takes ten samples
_VARIANCE_MIN: Final = 0.01  # of logarithms
_VARIANCE_GAIN: Final = 0.01


@dataclass(slots=True)
class Level:
    """Averages of a link's samples.

    Attributes:
        gains: Of each average: 1 / its memory in samples, descending.
        averages: Mbit/s; empty before the first sample.
        sample_count: Since the link is known; `age` since it has this level.
        largest: Of all samples.
        variance: Of the samples' logarithms around the level.
        above: How far samples were above the level lately; `below` likewise.
    """

    gains: list[float]
    averages: list[float] = field(default_factory=list)
    sample_count: int = 0
    age: int = 0
    largest: float = 0.0
    variance: float = 0.04
    above: float = 0.0
    below: float = 0.0

    @property
    def floor(self) -> float:
        """What counts as next to nothing on this link: logarithms need more than 0."""
        return max(0.01 * self.averages[-1], 1e-6) if self.averages else 1e-6

    def observe(self, rate: float) -> None:
        """Take a sample."""
        if not self.averages:
            self.averages = [rate] * len(self.gains)
        elif len(self.averages) > 1:
            self._watch(rate)
        self.sample_count += 1
        self.age += 1
        self.largest = max(self.largest, rate)
        self.averages = [
            average + max(gain, 1 / self.age) * (rate - average)
            for average, gain in zip(self.averages, self.gains, strict=True)
        ]

    def begin_at(self, rate: float) -> None:
        """Take one sample for the level, so that the next ones soon outweigh it."""
        self.averages = [rate] * len(self.gains)
        self.sample_count += 1
        self.age = 1
        self.largest = max(self.largest, rate)
        self.above = self.below = 0.0

    def logarithms(self) -> list[float]:
        """Return those of the averages."""
        floor = self.floor
        return [math.log(max(average, floor)) for average in self.averages]

    def _watch(self, rate: float) -> None:
        """Begin anew where the link is now, if samples have stayed off the level."""
        floor = self.floor
        off = math.log(max(rate, floor) / max(self.averages[_LONG], floor))
        steps = max(-_STEP_MAX, min(_STEP_MAX, off / math.sqrt(self.variance)))
        self.above = max(0.0, self.above + steps - 1)
        self.below = max(0.0, self.below - steps - 1)
        off_squared = min(1.0, off * off)
        self.variance += _VARIANCE_GAIN * (off_squared - self.variance)
        self.variance = max(_VARIANCE_MIN, self.variance)
        if max(self.above, self.below) > _SHIFT:
            short = self.averages[_SHORT]
            self.averages[_SHORT:] = [short] * (len(self.averages) - _SHORT)
            self.above = self.below = 0.0
            self.age = round(1 / self.gains[_SHORT])
