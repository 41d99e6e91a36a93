"""What a consumer needs again if the empty snapshot that it started from was a slip. Pure."""

from bisect import bisect_left

from schemas.errors import ConfigError
from streams.service_logs.buffered_reader import OVERHEAD_BYTES, Entry


class EmptyStart:
    """Keeps the entries that follow the empty snapshot at `index`, while they fit the buffer."""

    def __init__(self, index: int, buffer_bytes_max: int) -> None:
        self.index = index
        self._buffer_bytes_max = buffer_bytes_max
        self._buffer_bytes = 0
        self._entries: list[Entry] = []
        self._forgotten_index = index

    def add(self, entries: list[Entry]) -> None:
        """Keep entries, in place of the tail that they overwrite."""
        if not entries:
            return
        kept_count = bisect_left(self._entries, entries[0].index, key=lambda held: held.index)
        self._entries[kept_count:] = entries
        self._buffer_bytes += sum(OVERHEAD_BYTES + len(entry.data) for entry in entries)
        if self._buffer_bytes > self._buffer_bytes_max:
            self._forgotten_index = entries[-1].index
            self._entries = []
            self._buffer_bytes = 0

    def entries_after(self, index: int) -> list[Entry]:
        """Return the entries above a later snapshot; raises ConfigError if they did not fit."""
        if index < self._forgotten_index:
            remedy = "more than this follows a replaced snapshot: raise it, and start again"
            raise ConfigError("buffer_bytes_max", self._buffer_bytes_max, remedy)
        return [entry for entry in self._entries if entry.index > index]
