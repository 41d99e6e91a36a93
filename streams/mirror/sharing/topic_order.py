"""Numbers the partitions of all mirrored topics, the same way on every node of a region.

A node that meets a new topic appends its name and partition count to `dwcp.settings`. Partitions
are numbered in the order of that log and a topic's first record counts, so nodes agree without a
leader and a new topic never renumbers an old one. Every record has its own key: compaction must
not change the order.
"""

import asyncio
import json
import uuid
from collections.abc import Mapping
from typing import Final

import structlog

from connectors.log import Log, LogRecord, NewRecord
from connectors.records import records_until
from schemas.errors import LogUnavailableError
from streams import topics

log = structlog.get_logger(__name__)

_PREFIX: Final = b"topic-order/"
_TOPICS_PER_RECORD: Final = 1_000


class TopicOrder:
    """One node's view of the numbering.

    Attributes:
        first_numbers: The number of each topic's partition 0, by source region and topic.
    """

    def __init__(self, log_: Log) -> None:
        self.first_numbers: dict[tuple[str, str], int] = {}
        self._log = log_
        self._next_number = 0
        self._next_offset = 0
        self._is_truncated = False
        self._lock = asyncio.Lock()

    async def refresh(self) -> None:
        """Learn what other nodes have registered; raises LogError if Kafka is unavailable."""
        async with self._lock:
            await self._read_until((await self._log.end_offsets(topics.SETTINGS))[0])

    async def register(self, source: str, partition_counts: Mapping[str, int]) -> None:
        """Number the topics that are new; raises LogError if Kafka is unavailable."""
        if self._unknown(source, partition_counts):
            await self.refresh()
        unknown = self._unknown(source, partition_counts)
        for start in range(0, len(unknown), _TOPICS_PER_RECORD):
            value = {"source": source, "topics": dict(unknown[start : start + _TOPICS_PER_RECORD])}
            record = NewRecord(_PREFIX + uuid.uuid4().hex.encode(), json.dumps(value).encode())
            read_to = self._next_offset
            (offset,) = await self._log.append(topics.SETTINGS, 0, [record])
            self._is_truncated |= offset < read_to
            async with self._lock:
                await self._read_until(offset + 1)

    def _unknown(self, source: str, counts: Mapping[str, int]) -> list[tuple[str, int]]:
        return sorted((t, n) for t, n in counts.items() if (source, t) not in self.first_numbers)

    async def _read_until(self, end: int) -> None:
        if self._is_truncated:  # nodes could number a topic differently, and both copy it
            raise LogUnavailableError(
                f"{topics.SETTINGS} has lost records, so new topics cannot be assigned: "
                "restart one node that runs the mirror"
            )
        if end <= self._next_offset:
            return
        start = max(self._next_offset, (await self._log.start_offsets(topics.SETTINGS))[0])
        async for _, record in records_until(self._log, topics.SETTINGS, {0: start}, {0: end}):
            if record.key and record.key.startswith(_PREFIX):
                self._apply(record)
        self._next_offset = end

    def _apply(self, record: LogRecord) -> None:
        try:
            value = json.loads(record.value or b"")
            source = str(value["source"])
            counts = {topic: int(count) for topic, count in dict(value["topics"]).items()}
        except (KeyError, TypeError, ValueError) as error:
            log.warning("settings.unreadable", offset=record.offset, error=str(error))
            return
        for topic, count in self._unknown(source, counts):
            self.first_numbers[source, topic] = self._next_number
            self._next_number += count
