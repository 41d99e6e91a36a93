"""How far the copy of a partition is behind. Pure: the time is passed in."""

from collections import deque
from typing import Final

SAMPLES_MAX: Final = 64


class Lag:
    """What of one partition has not reached the target yet.

    Args:
        durable: See below; `target` likewise.
        since_ms: Since when the next record is missing, if that is known.

    Attributes:
        end: Offset behind the last record at the source.
        durable: All before it is stored at the target.
        target: What the copy is called.
        is_read: Whether a session reads the partition, and so learns where it ends.
        generation: Of the target's last question for it.
    """

    def __init__(self, durable: int, target: str = "", since_ms: int | None = None) -> None:
        self.end = durable
        self.durable = durable
        self.target = target
        self.is_read = False
        self.generation = 0
        self._ends: deque[tuple[int, int]] = deque()  # (when, end), oldest first
        if since_ms is not None:
            self.note_end(durable + 1, since_ms)

    @property
    def records(self) -> int:
        """Offsets that are missing; transaction markers count, too."""
        return max(0, self.end - self.durable)

    @property
    def since_ms(self) -> int | None:
        """When the oldest missing record was first seen; None if none is missing."""
        return self._ends[0][0] if self._ends else None

    def age_ms(self, now_ms: int) -> int:
        """Return how old the oldest missing record is, at most."""
        return max(0, now_ms - self._ends[0][0]) if self._ends else 0

    def note_end(self, end: int, now_ms: int) -> None:
        """Note how far the source's log reaches."""
        if end > self.end:
            self.end = end
            self._ends.append((now_ms, end))
            if len(self._ends) > SAMPLES_MAX:  # keep the oldest: it is what `age_ms` tells
                self._ends = deque([*self._ends][::2])

    def note_durable(self, offset: int) -> None:
        """Note what the target has stored."""
        self.durable = max(self.durable, offset)
        while self._ends and self._ends[0][1] <= self.durable:
            self._ends.popleft()
