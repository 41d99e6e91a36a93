"""Tells how long a round should wait for the writers that have just been answered. Pure.

Writers that each wait for their answer come back at once. A round that began without them would
split them into groups for good, and each group pays for a transaction. Writers that come at random
would only be delayed. So a round waits only while most answers are soon followed by a request.
"""

from typing import Final

WAIT_S_MAX: Final = 0.1
_WRITER_S: Final = 0.0015  # to send one answer, and to read one request, on a slow core
_ROUND_SHARE: Final = 0.25  # of the time that the answers took, which a further round would cost
_ROUNDS_MAX: Final = 2  # else a dense stream of random writers would pass for returning ones
_RETURNING_SHARE_MIN: Final = 0.75
_WEIGHT: Final = 1 / 32  # of one writer in that share


class Gathering:
    """Any request counts as the return of one writer, so a lone writer waits for nobody."""

    def __init__(self) -> None:
        self._away_count = 0
        self._since_s = 0.0
        self._until_s = 0.0
        self._returning_share = 0.0

    def note_answer(self, now_s: float, took_s: float) -> None:
        """Expect a writer back, whose round began `took_s` ago."""
        self._forget_late(now_s)
        if not self._away_count:
            self._since_s = self._until_s = now_s
        self._away_count += 1
        until_s = max(self._until_s, now_s + _ROUND_SHARE * took_s) + _WRITER_S
        limit_s = min(now_s + _ROUNDS_MAX * took_s, self._since_s + WAIT_S_MAX)
        self._until_s = max(self._until_s, min(until_s, limit_s))

    def note_request(self, now_s: float) -> None:
        """Note that a write has arrived."""
        self._forget_late(now_s)
        if self._away_count:
            self._away_count -= 1
            self._returning_share += _WEIGHT * (1 - self._returning_share)

    def wait_s(self, now_s: float) -> float:
        """Return for how long the next round should still wait, unless the writers come sooner."""
        if not self._away_count or self._returning_share < _RETURNING_SHARE_MIN:
            return 0.0
        return max(0.0, self._until_s - now_s)

    def _forget_late(self, now_s: float) -> None:
        if now_s > self._until_s:
            self._returning_share *= (1 - _WEIGHT) ** self._away_count
            self._away_count = 0
