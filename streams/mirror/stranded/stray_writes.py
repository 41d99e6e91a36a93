"""Finds what producers have written at home since the mirror back began.

Such records lie between mirrored ones. Each run of them is a divergence of its own, whose shared
past ends with the last record that was mirrored before it. So it is replayed or skipped exactly
like the records from before the loss.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from connectors.log import TopicDescription
from streams.mirror.inspection.alignment import Digest
from streams.mirror.inspection.hashing import WHOLE
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.log_pair import LogPair
from streams.mirror.inspection.pairing import REACH
from streams.mirror.model.origin import Origin
from streams.mirror.model.seams import COPIED_WHOLE, StrayWrites
from streams.mirror.positions.offset_map import Hole, Span
from streams.mirror.translation.translator import (
    Copy,
    NotTranslatableError,
    Translator,
    is_compacted,
    rest_of,
)

RUNS_MAX: Final = 100  # of one partition; each is stored, and compared on its own


async def find_stray_writes(
    translator: Translator, origin: Origin, topic: TopicDescription
) -> list[StrayWrites]:
    """Return the runs that the partition's reversal does not list yet; raises LogError."""
    inspector = translator.inspector
    # Asked before the position, so that the position accounts for what we wrote up to there.
    end = (await inspector.bounds(inspector.region, *origin[1:])).last_stable_offset
    try:
        copy = await translator.copy(origin, topic)
    except NotTranslatableError:  # status reports it
        return []
    if copy.reversal is None and copy.position.seam is not None:
        return []
    reversal = copy.reversal or COPIED_WHOLE
    known = reversal.strays[-1] if reversal.strays else reversal
    source_ends = {span.target_end: span.source_end for span in copy.map.spans if span.record_count}
    runs: list[StrayWrites] = []
    for hole in rest_of(_holes(copy, end), known.source, known.target_end):
        records = await _compared(inspector, copy, hole, is_table=is_compacted(topic))
        if records is None:  # groups stay before such a hole, so nothing after it may be passed
            break
        # The source's commit markers must not count as something that a group has yet to read.
        shared_end = known.source
        if hole.target > known.target_end:
            shared_end = source_ends.get(hole.target, hole.source)
        runs += _runs(*records, shared_end)
    return runs[: RUNS_MAX - len(reversal.strays)]


def _holes(copy: Copy, end: int) -> Iterator[Hole]:
    """Yield the parts of the copy that its map does not explain, in order."""
    position = copy.position
    first = copy.map.spans[0] if copy.map.spans else Span(0, 0, 0, 0)
    mirrored_end = copy.end or 0
    yield Hole(0, first.source, 0, first.target)
    for hole in copy.map.unexplained(position.offset):
        yield hole._replace(target_end=hole.target_end or mirrored_end)
    has_marker = position.target_end is not None and not position.is_at_least_once
    if end > mirrored_end + has_marker:
        yield Hole(position.offset, position.offset, mirrored_end, end)


async def _compared(
    inspector: Inspector, copy: Copy, hole: Hole, *, is_table: bool
) -> tuple[Sequence[Digest], Sequence[Digest]] | None:
    """Return a hole's records, and those that they may be copies of; None if that is unknown."""
    source, topic, partition = copy.origin
    here = await inspector.window(inspector.region, copy.here(hole))
    room = hole.source_end - hole.source
    if not here.records:
        return [], []
    bounds = await inspector.bounds(source, topic, partition)
    is_trimmed = bounds.start_offset > hole.source
    is_explained = len(here.records) + here.unread_offsets <= room and not copy.has_foreign_warning
    if is_explained and (is_table or is_trimmed or here.unread_offsets):
        return [], []
    # Without transactions there are duplicates; and a record may be visible before its position.
    before = REACH // 2 if copy.position.is_at_least_once else 0
    after = REACH // 2 if before or hole.source_end == copy.position.offset else 0
    end = min(bounds.last_stable_offset, hole.source_end + after)
    logs = LogPair(inspector, source, (topic, partition), copy.name)
    there = await logs.theirs(LogRange(topic, partition, hole.source - before, end))
    if await logs.hashing() != WHOLE:
        here = await logs.ours(copy.here(hole))
    if here.unread_offsets or there.unread_offsets or (is_trimmed and room):
        return None
    return here.records, there.records


def _runs(
    records: Sequence[Digest], originals: Sequence[Digest], shared_end: int
) -> list[StrayWrites]:
    source_offsets = {record.content: record.offset for record in originals}
    runs: list[StrayWrites] = []
    is_in_run = False
    for record in records:
        if record.content in source_offsets:
            shared_end = max(shared_end, source_offsets[record.content] + 1)
        elif is_in_run:
            runs[-1] = runs[-1]._replace(target_end=record.offset + 1, records=runs[-1].records + 1)
        else:
            runs.append(StrayWrites(shared_end, record.offset, record.offset + 1, 1))
        is_in_run = record.content not in source_offsets
    return runs
