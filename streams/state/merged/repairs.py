"""Notices that a topic has to be mended again and again, although each repair succeeds. Pure."""

from collections import deque
from typing import Final

REPEATS: Final = 3
WITHIN_S: Final = 900.0  # long enough to fill a large topic twice
SHOWN_S: Final = 30.0  # at least


class Repairs:
    """The last repairs of one publisher.

    They are trouble for as long as they keep their pace. For example, after three repairs within
    four minutes, the trouble ends once four minutes have passed without another.
    """

    def __init__(self) -> None:
        self._times_s = deque[float](maxlen=REPEATS)
        self._cause = ""

    def note(self, cause: str, now_s: float) -> None:
        """Note that the topic has gone wrong."""
        self._times_s.append(now_s)
        self._cause = cause

    def trouble(self, now_s: float) -> str:
        """Return why the topic keeps going wrong; empty if it does not."""
        if len(self._times_s) < REPEATS:
            return ""
        span_s = self._times_s[-1] - self._times_s[0]
        is_going_on = now_s - self._times_s[-1] <= max(SHOWN_S, span_s)
        return self._cause if span_s <= WITHIN_S and is_going_on else ""
