"""Tells how fast a copy goes, and whether it gains on the guest's writes. Pure."""

from collections import deque
from typing import Final, NamedTuple

from schemas.errors import MoveError

PERIOD_S_MIN: Final = 15.0
_PERIOD_SHARE: Final = 0.25  # of the time so far, so that a short burst does not end hours of work
_GAIN_MIN: Final = 0.05  # of the bytes copied; less would take for ever
_STANDSTILL_S: Final = 600.0
_PACE_S: Final = 10.0
_PACE_KNOWN_S: Final = 1.0


class Sample(NamedTuple):
    """A copy at one moment.

    Attributes:
        written_bytes: The guest's writes so far, where QEMU counts them.
    """

    at_s: float
    done_bytes: int
    left_bytes: int
    written_bytes: int = 0


class Rates(NamedTuple):
    """Bytes a second, before compression.

    The guest's is a lower bound: a page that waits to be copied may be written again unnoticed.
    """

    guest_bytes_s: float
    link_bytes_s: float

    def failure(self, what: str, *, was_slowed: bool) -> MoveError:
        """Return the reason to give up."""
        remedy = "slowing it down did not help" if was_slowed else "or allow --slow-down"
        return MoveError(
            f"the copy does not catch up, as the guest writes its {what} at "
            f"{self.guest_bytes_s / 1e6:.2f} MB/s or more and the link carries "
            f"{self.link_bytes_s / 1e6:.2f} MB/s: move it when it is quieter ({remedy})"
        )


class Convergence:
    """What is left must shrink in every period, so a copy either ends or gets a verdict."""

    def __init__(self, began_s: float) -> None:
        self._began_s = began_s
        self._first: Sample | None = None

    def excuse(self) -> None:
        """Do not judge the current period, as after an outage."""
        self._first = None

    def observe(self, sample: Sample) -> Rates | None:
        """Return both rates at the end of a period in which the copy did not gain."""
        first = self._first = self._first or sample
        elapsed_s = sample.at_s - first.at_s
        copied = max(0, sample.done_bytes - first.done_bytes)
        period_s = max(PERIOD_S_MIN, _PERIOD_SHARE * (first.at_s - self._began_s))
        if elapsed_s < (period_s if copied else _STANDSTILL_S):
            return None
        self._first = sample
        gained = first.left_bytes - sample.left_bytes
        if gained > _GAIN_MIN * copied:
            return None
        written = max(copied - gained, sample.written_bytes - first.written_bytes)
        return Rates(written / elapsed_s, copied / elapsed_s)


class Pace:
    """The recent rate of a count of bytes."""

    def __init__(self) -> None:
        self._counts: deque[tuple[float, int]] = deque()

    def observe(self, now_s: float, count: int) -> float | None:
        """Return bytes a second; None until there is a second of history."""
        self._counts.append((now_s, count))
        while self._counts[0][0] < now_s - _PACE_S:
            self._counts.popleft()
        first_s, first_count = self._counts[0]
        elapsed_s = now_s - first_s
        return (count - first_count) / elapsed_s if elapsed_s >= _PACE_KNOWN_S else None
