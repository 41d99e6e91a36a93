"""How long thin traffic over many partitions is left to gather. Pure.

Each partition in a transaction costs a marker and a position, however few records it gets. Records
gather at the source, which saves fetches too. The target's pause is a little shorter, so it commits
what arrives at once, and waits only if several source nodes feed it.
"""

from typing import Final

SOURCE_PARTITIONS: Final = 56  # with new records, for each interval of `mirror.flush_ms`
TARGET_PARTITIONS: Final = 64  # for each interval of `mirror.commit_ms`
INTERVALS_MAX: Final = 5
THIN_BYTES: Final = 256 << 10  # for each interval


def flush_intervals(partition_count: int, size_bytes: int) -> float:
    """Return the pause after a read; none after a large one, because more records are waiting."""
    intervals = _intervals(partition_count / SOURCE_PARTITIONS)
    return intervals if size_bytes < intervals * THIN_BYTES else 0


def commit_intervals(partition_count: int, size_bytes: int) -> float:
    """Return the pause after a transaction that was not full."""
    intervals = _intervals(partition_count / TARGET_PARTITIONS)
    return intervals if 0 < size_bytes < intervals * THIN_BYTES else 1


def _intervals(wanted: float) -> float:
    return min(max(1, wanted), INTERVALS_MAX)
