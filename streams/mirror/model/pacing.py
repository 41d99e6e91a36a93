"""How long thin traffic is left to gather. Pure.

Each partition in a transaction costs a marker and a position, however few records it gets. Records
gather once, at the source, which saves fetches too. The target's pause is shorter, so it commits
what arrives at once, and waits only if several source nodes feed it.

A service may be waiting for each entry of its log, so those gather only briefly, and apart from
other topics.
"""

from typing import Final

from streams.topics import SERVICE_LOGS

SOURCE_PARTITIONS: Final = 128  # with new records, for each interval of `mirror.flush_ms`
INTERVALS_MAX: Final = 5
THIN_BYTES: Final = 256 << 10  # for each interval
WORTHWHILE_BYTES: Final = 1 << 20  # next to these, a transaction's own requests cost little
PROMPT_FLUSH_S: Final = 0.02
# Acknowledgements only free the source's window, so those of small prompt commits go together.
LATE_ACK_S: Final = 0.25
LATE_ACK_BYTES: Final = 16 << 10


def is_prompt(topic: str, priority: str) -> bool:
    """Tell whether a topic is read every `PROMPT_FLUSH_S`, and committed without a pause."""
    return priority == "control" and topic.startswith(SERVICE_LOGS)


def flush_intervals(partition_count: int, size_bytes: int) -> float:
    """Return the pause after a read; none after a large one, because more records are waiting."""
    intervals = min(max(1, partition_count / SOURCE_PARTITIONS), INTERVALS_MAX)
    return intervals if size_bytes < intervals * THIN_BYTES else 0


def commit_intervals(size_bytes: int) -> float:
    """Return the pause after a transaction, in intervals of `mirror.commit_ms`."""
    return 1 if size_bytes < WORTHWHILE_BYTES else 0
