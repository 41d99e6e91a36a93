"""Decides when a snapshot is worth its bytes. Pure.

Buckets are written whole, so a few scattered changes would rewrite most of a large partition. The
log holds those changes anyway. A snapshot therefore waits until the log that it saves replaying is
as large as the buckets that it rewrites.
"""

from collections.abc import Iterable
from typing import Final

NEGLIGIBLE_BYTES: Final = 64 << 10
DELAY_S_MAX: Final = 6 * 3_600.0


def max_snapshot_delay_s(retention_s: float) -> float:
    """Return how long changes may be in the log alone: well within its retention."""
    return min(retention_s / 4, DELAY_S_MAX)


class SnapshotPacing:
    """The cost and the gain of one partition's next snapshot.

    Attributes:
        bucket_bytes: The size of each bucket when this node last wrote it.
        log_bytes: Bytes applied from the logs since the last snapshot.
        saved_bytes: Those that this node has applied before it.
    """

    def __init__(self) -> None:
        self.bucket_bytes: dict[int, int] = {}
        self.log_bytes = self.saved_bytes = 0
        self._snapshot_s = 0.0

    def note_snapshot(self, now_s: float) -> None:
        """Start counting again."""
        self.saved_bytes += self.log_bytes
        self.log_bytes, self._snapshot_s = 0, now_s

    def is_due(self, dirty_buckets: Iterable[int], now_s: float, max_delay_s: float) -> bool:
        """Tell whether these buckets should be written now."""
        cost_bytes = sum(self.bucket_bytes.get(bucket, 0) for bucket in dirty_buckets)
        is_overdue = now_s - self._snapshot_s >= max_delay_s
        return is_overdue or cost_bytes <= max(self.log_bytes, NEGLIGIBLE_BYTES)
