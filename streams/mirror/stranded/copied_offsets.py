"""Tells the records that the mirror or a failback has appended from those of a topic's producers.

Both commit how far they have come together with their records. So whoever has read a record finds
it in `dwcp.mirror` afterwards.
"""

import asyncio
import json
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from connectors.log import Log, LogRecord
from streams import topics
from streams.mirror.inspection.inspector import or_raise
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import is_position_key, read_positions, sources_of
from streams.mirror.stranded.appender import PROGRESS_PREFIX
from streams.mirror.stranded.model import Progress


class CopiedOffsets:
    """Follows `dwcp.mirror` on demand, whichever node mirrors."""

    def __init__(self, log_: Log) -> None:
        self._log = log_
        self._reader = SlotReader(log_, _is_wanted)
        self._reading = asyncio.Lock()

    async def of(self, topic_id: str) -> Mapping[int, Sequence[range]]:
        """Return the offsets of a topic that may hold copies, by partition; raises `LogError`."""
        async with self._reading:
            slots = await self._log.start_offsets(topics.MIRROR)
            bounds = await self._log.partition_offsets([(topics.MIRROR, slot) for slot in slots])
            records = []
            # A commit's marker may reach its slot later than its topic, so the end may be unstable.
            for (_, slot), answer in bounds.items():
                records += await self._reader.read(slot, or_raise(answer).high_watermark)
        copied = defaultdict(list)
        for partition, offsets in _copied(records, topic_id):
            copied[partition].append(offsets)
        return dict(copied)


def _is_wanted(key: bytes) -> bool:
    return is_position_key(key) or key.startswith(PROGRESS_PREFIX)


def _copied(records: Sequence[LogRecord], topic_id: str) -> Iterator[tuple[int, range]]:
    wanted = topic_id.encode()
    named = [record for record in records if wanted in (record.value or b"")]
    for source in sources_of(named):
        for (_, partition), position in read_positions(source, named)[0].items():
            if position.target_id != topic_id:
                continue
            if position.is_at_least_once:
                yield partition, range(sys.maxsize)  # its records precede their position
            elif position.target_end is not None:
                yield partition, range(position.target_end.offset)
    for record in named:
        if record.key and record.key.startswith(PROGRESS_PREFIX):
            partition = json.loads(record.key)[2]
            for start, end in Progress.decode(record.value or b"").spans:
                yield partition, range(start, end)
