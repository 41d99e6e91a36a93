"""Finds a link's rate in a transfer that lasts only a few round trips. Pure.

A transfer first speeds up, or passes a token bucket at line rate. Neither shows the capacity, so
only a rate that has stopped growing counts. The peer's own reports are used, because TCP's
acknowledgements may come from a proxy.
"""

import bisect
import itertools
import statistics
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

_STEP_MIN_S: Final = 0.1
_STEADY_STEPS: Final = 2
_STEADY_SHARE: Final = 0.8  # of the final rate; slow start is at 0.5 to 0.6 one step earlier
_SPREAD_MAX: Final = 3
_REPORT_DELAY_S: Final = 0.06  # a receiver reports every 50 ms
_OVERDUE_BYTES_MIN: Final = 32 << 10  # less may be light traffic behind one lost packet
_STALL_S: Final = 0.5
_REPORTS_MAX: Final = 100
_REPORTS_MIN: Final = 4


class Arrival(NamedTuple):
    """How many bytes had arrived in all at a time."""

    at_s: float
    total_bytes: int


def bytes_at(arrivals: Sequence[Arrival], at_s: float) -> float:
    """Return the total at any time, interpolated between two arrivals."""
    index = bisect.bisect(arrivals, at_s, key=lambda arrival: arrival.at_s)
    before = arrivals[max(0, index - 1)]
    if index in (0, len(arrivals)):
        return before.total_bytes
    after = arrivals[index]
    share = (at_s - before.at_s) / (after.at_s - before.at_s)
    return before.total_bytes + share * (after.total_bytes - before.total_bytes)


def _step_rates(arrivals: Sequence[Arrival], rtt_s: float) -> list[float]:
    """Return the bytes per second of each whole round trip up to the last arrival."""
    step_s = max(rtt_s, _STEP_MIN_S)
    end_s = arrivals[-1].at_s
    count = int((end_s - arrivals[0].at_s) / step_s)
    totals = [bytes_at(arrivals, end_s - steps * step_s) for steps in range(count, -1, -1)]
    return [(after - before) / step_s for before, after in itertools.pairwise(totals)]


def _steady_rate(rates: Sequence[float]) -> float | None:
    """Return the mean of the rates after they levelled off; None if they did not."""
    if len(rates) <= _STEADY_STEPS:
        return None
    final = statistics.fmean(rates[-_STEADY_STEPS:])
    reached = next(step for step, rate in enumerate(rates) if rate >= _STEADY_SHARE * final)
    steady = rates[reached + 1 :]
    if len(steady) < _STEADY_STEPS or not final:
        return None
    # After a loss or a pause of either node, earlier bytes are reported in a lump.
    return statistics.fmean(steady) if max(steady) <= _SPREAD_MAX * min(steady) else None


class BurstMeter:
    """Measures the stretches of one session in which data waited for the link."""

    def __init__(self) -> None:
        self._submitted: deque[Arrival] = deque(maxlen=_REPORTS_MAX)
        self._arrivals: deque[Arrival] = deque(maxlen=_REPORTS_MAX)

    @property
    def has_just_begun(self) -> bool:
        """Whether the last report was the first of a burst."""
        return len(self._arrivals) == 1

    def observe(self, arrival: Arrival, backlog_bytes: int, rtt_s: float) -> float | None:
        """Take a report, and return the bytes per second of a burst that has just ended.

        Args:
            arrival: All that the peer has reported.
            backlog_bytes: What is queued or in flight.
            rtt_s: The round trip of the empty path.
        """
        due_s = arrival.at_s - rtt_s - _REPORT_DELAY_S
        older = (total for at_s, total in reversed(self._submitted) if at_s <= due_s)
        overdue_bytes = next(older, 0) - arrival.total_bytes
        self._submitted.append(Arrival(arrival.at_s, arrival.total_bytes + backlog_bytes))
        if self._arrivals and arrival.at_s - self._arrivals[-1].at_s > rtt_s + _STALL_S:
            self._arrivals.clear()  # a cut link is not a narrow one
        if overdue_bytes >= _OVERDUE_BYTES_MIN:
            self._arrivals.append(arrival)
            return None
        burst = list(self._arrivals)
        self._arrivals.clear()
        return _steady_rate(_step_rates(burst, rtt_s)) if len(burst) >= _REPORTS_MIN else None
