"""Finds out which records of our log are appended, but cannot be reviewed yet: `rules.unseen`.

They stand in or behind an open transaction or a pause, or wait for their conversion.
"""

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import Final

from streams.state.crdt.outcomes import UnseenBeyond
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.progress import Progress
from streams.state.rules.unseen import Watermark
from streams.topics import REPLICA, STATE

SNAPSHOT_DELAY_S_MAX: Final = 60.0  # Kafka's default transaction.timeout.ms
_SHORT_TRANSACTION_S: Final = 0.25


class HiddenRecords:
    """Those of one partition; `positions` is a live view of the next offsets to apply."""

    def __init__(
        self, state: PartitionState, amender: Amender, positions: Mapping[str, int]
    ) -> None:
        self._state = state
        self._amender = amender
        self._unseen = amender.amending.unseen
        self._positions = positions
        self._converting: deque[range] = deque()  # from an original to the end of its conversion
        self._delayed_since_s: float | None = None

    @property
    def converted_end(self) -> int:
        """The originals that are applied take effect before this offset."""
        return self._converting[-1].stop if self._converting else 0

    def note_original(self, offset: int, converted_end: int) -> None:
        """Note a record that takes effect only by its conversion, further on in the log."""
        if converted_end > max(offset, self.converted_end):
            self._converting.append(range(offset, converted_end))

    def note_applied(self) -> None:
        """Note that our log is applied further."""
        self._unseen.forget_before(self._first_offset())

    def note_high_watermark(self, end: int, *, is_replay: bool = False) -> None:
        """Note where our log ends, before other regions' records are applied."""
        self.note_applied()
        if self._first_offset() < end:
            vector = dict(self._state.vector)
            self._unseen.begin(Watermark(end, self._positions[REPLICA], vector, is_replay))

    def note_transfer(self, end: int) -> None:
        """Note where our log ends, before another region's entities are joined into ours."""
        if self._first_offset() < end:
            beyond = UnseenBeyond(end, dict(self._state.vector))
            self._unseen.uncopied = beyond.widened(self._unseen.uncopied)

    async def allows_snapshot(self, progress: Progress) -> bool:
        """Put a snapshot off for a while, so that a new owner can make the copies again."""
        end = self._unseen.copied_end
        if not await progress.until(lambda: self._first_offset() >= end, _SHORT_TRANSACTION_S):
            now_s = asyncio.get_running_loop().time()
            if self._delayed_since_s is None:
                self._delayed_since_s = now_s
            if now_s < self._delayed_since_s + SNAPSHOT_DELAY_S_MAX:
                return False
        self._delayed_since_s = None
        return True

    def _first_offset(self) -> int:
        """Return the first offset that may have a change which is not reviewed."""
        position = self._positions[STATE]
        while self._converting and self._converting[0].stop <= position:
            self._converting.popleft()
        if self._converting:
            return self._converting[0].start
        return position + 1 if self._amender.ends_with_marker(position, position + 1) else position
