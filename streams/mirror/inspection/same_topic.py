"""Tells by content whether a source topic without an id is still the one that was copied."""

from typing import Final

from connectors.log import TopicPartition
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.positions.offset_map import Span

COMPARED: Final = 100  # offsets; more than one, because compaction thins each log in its own time


async def holds_other_records(
    inspector: Inspector, region: str, source: TopicPartition, target: TopicPartition, last: Span
) -> bool:
    """Tell whether the source has none of the last copied records where they came from.

    It cannot tell, and says no, once either log has lost them. Raises `LogError`.
    """
    here = LogRange(*target, max(last.target, last.target_end - COMPARED), last.target_end)
    if not (copied := await _contents(inspector, inspector.region, here)):
        return False
    there = LogRange(*source, max(last.source, last.source_end - COMPARED), last.source_end)
    present = await _contents(inspector, region, there)
    return bool(present) and present.isdisjoint(copied)


async def _contents(inspector: Inspector, region: str, range_: LogRange) -> set[str]:
    digests = (await inspector.window(region, range_)).records
    return {digest.content for digest in digests if digest.offset >= range_.start}
