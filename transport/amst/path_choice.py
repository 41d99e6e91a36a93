"""Whether a session should move to another path, judged by round trips. Pure.

Several addresses of one node in `peers` are *paths* of one session. A backlog uses all of them, and
light traffic takes the control connection's. That changes to a path which stays clearly faster, but
not during a guest's move or a request through a tunnel.
"""

import math
from collections import deque
from typing import Final

LOOK_S: Final = 1.0
_LOOK_S_MAX: Final = 30.0  # each look costs a connection
_GAIN_S: Final = 0.02
_GAIN_SHARE: Final = 0.3
_HEARTBEATS: Final = 30
_LEAD_S: Final = 2.0
_LEAD_S_MAX: Final = 256.0
_CALM_S: Final = 600.0


class OwnRoundTrip:
    """The round trip of a session's path, without the queue that would move along with it."""

    def __init__(self) -> None:
        self._recent_s: deque[float] = deque(maxlen=_HEARTBEATS)

    @property
    def to_beat_s(self) -> float:
        """What a clearly better path stays below; 0 while none can."""
        least_s = min(self._recent_s, default=0.0)
        return max(0.0, least_s - max(_GAIN_S, _GAIN_SHARE * least_s))

    def observe(self, rtt_s: float, *, is_loaded: bool) -> None:
        """Take the round trip of a heartbeat or an ATTACH."""
        self._recent_s.append(min([rtt_s, *self._recent_s]) if is_loaded else rtt_s)


class PathTrial:
    """One address that is not the session's own. It has to lead for longer after each move to it.

    Attributes:
        pause_s: Until the next look.
    """

    def __init__(self) -> None:
        self.pause_s = LOOK_S
        self._leads_since_s: float | None = None
        self._lead_s = _LEAD_S
        self._moved_s = -math.inf

    def restart(self) -> None:
        """Forget the looks so far: the path was away, or the session is new."""
        self.pause_s, self._leads_since_s = LOOK_S, None

    def observe(self, now_s: float, *, is_better: bool) -> None:
        """Take the result of a look."""
        if now_s - self._moved_s > _CALM_S:
            self._lead_s = _LEAD_S
        if not is_better:
            self._leads_since_s = None
        elif self._leads_since_s is None:
            self._leads_since_s = now_s
        is_open = is_better and not self.has_won(now_s)
        self.pause_s = min(self._lead_s / 2 if is_open else 2 * self.pause_s, _LOOK_S_MAX)

    def has_won(self, now_s: float) -> bool:
        """Tell whether it has been better at every look for long enough."""
        return self._leads_since_s is not None and now_s - self._leads_since_s >= self._lead_s

    def note_move(self, now_s: float) -> None:
        """Note that the session has moved here."""
        self._moved_s = now_s
        self._lead_s = min(2 * self._lead_s, _LEAD_S_MAX)
