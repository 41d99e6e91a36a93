"""Numbers the partitions of all mirrored topics, the same way on every node of a region.

A node that meets a new topic appends its name and partition count to `dwcp.settings`. Partitions
are numbered in the order of that log and a topic's first record counts, so nodes agree without a
leader and a new topic never renumbers an old one. Every record has its own key: compaction must
not change the order.
"""

import uuid
from collections.abc import Mapping
from typing import Any, Final

import structlog

from schemas.errors import LogUnavailableError
from streams import topics
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

log = structlog.get_logger(__name__)

_PREFIX: Final = SettingPrefix.TOPIC_ORDER
_TOPICS_PER_RECORD: Final = 1_000


class TopicOrder:
    """The numbering, as one node has learnt it since the last rebalance.

    Attributes:
        first_numbers: The number of each topic's partition 0, by source region and topic.
    """

    def __init__(self, view: SettingsView) -> None:
        self.first_numbers: dict[tuple[str, str], int] = {}
        self._view = view
        self._stored = view.table(_PREFIX)
        self._counted: list[str] = []  # keys, in the log's order
        self._next_number = 0

    async def refresh(self) -> None:
        """Learn what other nodes have registered; raises LogError if Kafka is unavailable."""
        await self._view.catch_up()
        self._count_new_records()

    async def register(self, source: str, partition_counts: Mapping[str, int]) -> None:
        """Number the topics that are new; raises LogError if Kafka is unavailable."""
        if self._unknown(source, partition_counts):
            await self.refresh()
        unknown = self._unknown(source, partition_counts)
        for start in range(0, len(unknown), _TOPICS_PER_RECORD):
            value = {"source": source, "topics": dict(unknown[start : start + _TOPICS_PER_RECORD])}
            if self._is_intact:
                await self._view.save({_PREFIX + uuid.uuid4().hex: value})
                self._count_new_records()
            if not self._is_intact:  # nodes could number a topic differently, and both copy it
                raise LogUnavailableError(
                    f"{topics.SETTINGS} has lost records, so new topics cannot be assigned: "
                    "restart one node that runs the mirror"
                )

    @property
    def _is_intact(self) -> bool:
        return [*self._stored][: len(self._counted)] == self._counted

    def _unknown(self, source: str, counts: Mapping[str, int]) -> list[tuple[str, int]]:
        return sorted((t, n) for t, n in counts.items() if (source, t) not in self.first_numbers)

    def _count_new_records(self) -> None:
        for key in [*self._stored][len(self._counted) :] if self._is_intact else ():
            self._counted.append(key)
            self._count(key, self._stored[key])

    def _count(self, key: str, value: Any) -> None:
        try:
            source = str(value["source"])
            counts = {topic: int(count) for topic, count in dict(value["topics"]).items()}
        except (KeyError, TypeError, ValueError) as error:
            log.warning("settings.unreadable", key=_PREFIX + key, error=str(error))
            return
        for topic, count in self._unknown(source, counts):
            self.first_numbers[source, topic] = self._next_number
            self._next_number += count
