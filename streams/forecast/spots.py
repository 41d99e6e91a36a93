"""Forecasts from isolated measurements, such as probes, and how a forecast ages. Pure.

No outcome follows such a measurement, so its interval cannot be learnt from errors. It comes from
how much the measurements of the link scatter.
"""

import math
from dataclasses import dataclass
from typing import Final

_NOISE_SCATTERS: Final = 2.5  # a measurement that is further off shows a new level
_NOISE_MAX: Final = math.log(1.8)
_SCATTER_MIN: Final = 0.03
_SCATTER_GAIN: Final = 0.25
_DRIFT_PER_S: Final = 0.25**2 / 600  # variance of the logarithm, as on recorded cloud links
_BOUND_MAX: Final = 3.0


@dataclass(slots=True)
class Spots:
    """What isolated measurements have shown of one link.

    Attributes:
        scatter: Mean distance of a measurement from the forecast before it, as a logarithm.
        is_newest: The link has not been saturated since the last one.
    """

    scatter: float = 0.2
    is_newest: bool = False

    def blend(self, expected: float | None, measured: float) -> float:
        """Take a measurement above 0, and return the link's new level."""
        self.is_newest = True
        if expected is None:
            return measured
        distance = abs(math.log(measured / expected))
        noise = min(_NOISE_MAX, _NOISE_SCATTERS * self.scatter)
        self.scatter += _SCATTER_GAIN * (min(distance, _NOISE_MAX) - self.scatter)
        self.scatter = max(_SCATTER_MIN, self.scatter)
        return measured if distance > noise else (expected + measured) / 2


def widened(ratio: float, age_s: float) -> float:
    """Return the ratio, 1 or more, between a forecast and its bound once the evidence has aged."""
    bound_log = math.hypot(math.log(ratio), math.sqrt(_DRIFT_PER_S * age_s))
    return math.exp(min(_BOUND_MAX, bound_log))
