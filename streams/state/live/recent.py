"""The last results of a reader, with which another one can draw level with it. Pure."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from connectors.log import FetchedBatches
from streams.state.live.positions import Cursor

BYTES_MAX: Final = 4 << 20
RESULTS_MAX: Final = 1_000


class RecentResults:
    """Results without gaps, the oldest first."""

    def __init__(self) -> None:
        self._results: deque[FetchedBatches] = deque()
        self._size_bytes = 0

    def add(self, fetched: FetchedBatches) -> None:
        """Keep the next result."""
        while self._size_bytes > BYTES_MAX or len(self._results) >= RESULTS_MAX:
            self._size_bytes -= size_bytes(self._results.popleft())
        self._results.append(fetched)
        self._size_bytes += size_bytes(fetched)

    def after(self, cursors: Sequence[Cursor]) -> list[FetchedBatches]:
        """Return the results that continue some cursors."""
        ends, results = [*cursors], []
        for fetched in self._results:
            offset, epoch = ends[fetched.partition]
            # Across an election, only a fetch of its own can tell that the log is the same.
            if fetched.from_offset <= offset < fetched.to_offset and fetched.leader_epoch == epoch:
                ends[fetched.partition] = Cursor(fetched.to_offset, epoch)
                results.append(fetched)
        return results


def size_bytes(fetched: FetchedBatches) -> int:
    """Return the size of a result's batches."""
    return sum(map(len, fetched.batches))
