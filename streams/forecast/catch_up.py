"""Forecasts when a backlog will be gone. Pure.

The copy rate is forecast like a link's throughput, but from the copy's own progress. That covers
whatever limits it (the link, other topics, a rate limit or a broker), and works in both regions.
"""

import enum
import statistics
from collections import deque
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from streams.forecast.forecaster import HORIZONS_S, LinkForecaster

_SAMPLES_MIN: Final = 3
_INFLOW_SAMPLES: Final = 60
_STALL_S: Final = 30.0


class Trend(enum.StrEnum):
    """Where a backlog is heading, worst first."""

    STALLED = "stalled"
    FALLING_BEHIND = "falling behind"
    UNKNOWN = "unknown"
    CATCHING_UP = "catching up"
    CAUGHT_UP = "caught up"


class Outlook(NamedTuple):
    """A trend, and the seconds until the backlog is gone, if it shrinks."""

    trend: Trend
    seconds: float | None = None


def worst_outlook(*rows: Mapping[str, Any]) -> dict[str, Any]:
    """Join the forecasts in status rows of one topic. A row without them counts as unknown."""
    trends = {row.get("catch_up", Trend.UNKNOWN) for row in rows}
    times: list[Any] = [row.get("catch_up_s") for row in rows]
    losses = [row["retention_loss_s"] for row in rows if row.get("retention_loss_s") is not None]
    return {
        "catch_up": next((trend for trend in Trend if trend in trends), Trend.UNKNOWN).value,
        "catch_up_s": None if None in times else max(times),
        "retention_checked": all(row.get("retention_checked") for row in rows),
        "retention_loss_s": min(losses, default=None),
    }


class CatchUp:
    """Follows one backlog, counted in any unit.

    Attributes:
        done: The last count of finished work.
    """

    def __init__(self, now_s: float, done: float) -> None:
        self.done = done
        self._progress_s = now_s
        self._has_moved = False
        self._stall_s = _STALL_S
        self._rate = LinkForecaster()
        self._totals: deque[tuple[float, float]] = deque(maxlen=_INFLOW_SAMPLES)

    def observe(self, now_s: float, done: float, remaining: float) -> Outlook:
        """Take the counts, about once a second; `done` never falls."""
        self._totals.append((now_s, done + remaining))
        if done > self.done:
            self._note_progress(now_s, done)
        waited_s = now_s - self._progress_s
        if waited_s > self._stall_s:
            return Outlook(Trend.STALLED)
        if self._rate.sample_count < _SAMPLES_MIN:
            return Outlook(Trend.UNKNOWN)
        times, totals = zip(*self._totals, strict=True)
        inflow = max(0.0, statistics.linear_regression(times, totals).slope)
        drain = self._rate.predict(HORIZONS_S[-1]).predicted_mbit_s - inflow
        if drain <= 0:
            return Outlook(Trend.FALLING_BEHIND)
        return Outlook(Trend.CATCHING_UP, round(remaining / drain, 1))

    def _note_progress(self, now_s: float, done: float) -> None:
        """Spread a step over the seconds it took: on a narrow link one unit takes many."""
        elapsed_s = now_s - self._progress_s
        if self._has_moved:  # when the first step began is not known
            for before_s in reversed(range(max(1, round(min(elapsed_s, _STALL_S))))):
                self._rate.observe(now_s - before_s, (done - self.done) / elapsed_s)
            self._stall_s = max(_STALL_S, 3 * elapsed_s)
        self.done, self._progress_s, self._has_moved = done, now_s, True
