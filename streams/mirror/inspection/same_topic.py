"""Tells by content whether a source topic without an id is still the one that was copied.

A recreated topic goes unnoticed if its last copied records are equal or gone, or if it grows past
the position before the next comparison.
"""

from typing import Final

from connectors.log import TopicPartition
from streams.mirror.inspection.alignment import Window
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.log_pair import LogPair
from streams.mirror.positions.offset_map import Span

COMPARED: Final = 100  # offsets; more than one, because compaction thins each log in its own time


async def holds_other_records(
    inspector: Inspector, region: str, source: TopicPartition, target: TopicPartition, last: Span
) -> bool:
    """Tell whether the source has none of the last copied records where they came from.

    It cannot tell, and says no, once either log has lost them. Raises `LogError`.
    """
    here = LogRange(*target, max(last.target, last.target_end - COMPARED), last.target_end)
    if not _contents(await inspector.window(inspector.region, here), here):
        return False
    there = LogRange(*source, max(last.source, last.source_end - COMPARED), last.source_end)
    logs = LogPair(inspector, region, source, target[0])
    present = _contents(await logs.theirs(there), there)
    copied = _contents(await logs.ours(here), here)
    return bool(present and copied) and present.isdisjoint(copied)


def _contents(window: Window, range_: LogRange) -> set[str]:
    return {digest.content for digest in window.records if digest.offset >= range_.start}
