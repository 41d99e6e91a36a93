"""Lets `dwcp mirror verify` compare what a failback has mirrored in the opposite direction.

Only the region that came back has the offset map of the outage and of the replayed records.
"""

from itertools import pairwise
from typing import Final, NamedTuple

from connectors.log import Log, TopicPartition
from streams.links.io.queries import Json
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.model.origin import Origin
from streams.mirror.model.seams import ReversedPartition
from streams.mirror.protocol import query_kinds
from streams.mirror.translation.translator import Copy, Translator, described, is_compacted

CUTS: Final = 16  # per partition, so that no checksum takes long


class EqualOffsets(NamedTuple):
    """Offsets [start, end) of both regions that hold the same records."""

    home: int
    home_end: int
    survivor: int
    survivor_end: int


class FailbackRanges(NamedTuple):
    """A compacted partition has no ranges, because each region's cleaner leaves other records."""

    is_compacted: bool
    ranges: list[EqualOffsets]


async def ask_failback_ranges(
    inspector: Inspector, home: str, tp: TopicPartition, reversal: ReversedPartition
) -> FailbackRanges | None:
    """Ask from the survivor; None unless a failback led to its `reversal`. Raises LogError."""
    reply = await inspector.queries.ask(
        home, query_kinds.FAILBACK_RANGES, {"topic": tp[0], "partition": tp[1]}
    )
    if "ranges" not in reply:
        return None
    ranges = (EqualOffsets(*row) for row in reply["ranges"])
    shared = [
        r for r in ranges if r.home_end <= reversal.source and r.survivor_end <= reversal.target
    ]
    return FailbackRanges(reply["is_compacted"], shared)


async def answer_failback_ranges(log_: Log, translator: Translator, peer: str, query: Json) -> Json:
    """Answer `FAILBACK_RANGES`."""
    name = query["topic"]
    topic = described(await log_.inspect_topics([name]), name)
    copy = await translator.copy(Origin(peer, name, int(query["partition"])), topic)
    if copy.reversal is None or not copy.reversal.is_reconciled:
        return {}
    if is_compacted(topic):
        return FailbackRanges(is_compacted=True, ranges=[])._asdict()
    if copy.position.is_at_least_once:  # it may hold duplicates
        return {}
    return FailbackRanges(is_compacted=False, ranges=_ranges(copy, copy.reversal))._asdict()


def _ranges(copy: Copy, reversal: ReversedPartition) -> list[EqualOffsets]:
    """Return what lies between the stranded records."""
    spans = [span for span in copy.map.spans if span.record_count]
    cuts = [(span.target, span.source) for span in spans[:: len(spans) // CUTS + 1]]
    starts = [(reversal.target_end, reversal.source)]
    starts += ((stray.target_end, stray.source) for stray in reversal.strays)
    ends = [(stray.target, stray.source) for stray in reversal.strays]
    ends.append((copy.end or 0, copy.position.offset))
    return [
        EqualOffsets(first[0], last[0], first[1], last[1])
        for start, end in zip(starts, ends, strict=True)
        for first, last in pairwise([start, *(cut for cut in cuts if start < cut < end), end])
        if first[0] < last[0]
    ]
