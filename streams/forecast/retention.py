"""Forecasts when retention may delete records that are not copied yet. Pure."""

import math
from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

_CHECKS: Final = 12  # that a trend is taken over


class Headroom(NamedTuple):
    """How much older and larger a partition's backlog may become; infinite without a limit."""

    seconds: float
    size_bytes: float


def headroom(settings: Mapping[str, str], age_s: float, size_bytes: float) -> Headroom:
    """Return the headroom of a backlog under a topic's effective settings."""
    if "delete" not in settings.get("cleanup.policy", "delete"):
        return Headroom(math.inf, math.inf)
    limit_ms, limit_bytes = (int(settings.get(f"retention.{unit}", -1)) for unit in ("ms", "bytes"))
    return Headroom(
        limit_ms / 1_000 - age_s if limit_ms >= 0 else math.inf,
        limit_bytes - size_bytes if limit_bytes >= 0 else math.inf,
    )


class RetentionTrend:
    """Extrapolates the headroom of one topic."""

    def __init__(self) -> None:
        self._checks: deque[tuple[float, Headroom]] = deque(maxlen=_CHECKS)
        self._settings: Mapping[str, str] = {}

    def observe(self, now_s: float, left: Headroom, settings: Mapping[str, str]) -> float | None:
        """Return the seconds until the headroom is used up, inf for never, None if not known."""
        if settings != self._settings:
            self._checks.clear()
            self._settings = settings
        self._checks.append((now_s, left))
        if min(left) <= 0:
            return 0.0
        first_s, first = self._checks[0]
        if now_s == first_s:
            return None
        return min(
            now * (now_s - first_s) / (before - now) if now < before < math.inf else math.inf
            for before, now in zip(first, left, strict=True)
        )
