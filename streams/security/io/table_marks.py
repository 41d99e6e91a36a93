"""The topics whose records a region has made into rows, as `dwcp.settings` stores them.

A mark precedes the first row. It is never deleted, because rows outlive their table and its input.
"""

from collections.abc import Collection
from typing import Final

from connectors.log import LogRecord
from streams.security.io.notices import post_table_notices
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, key_of

PREFIX: Final = SettingPrefix.TABLE_ROWS


class TableMarks:
    """One node's view of a cluster's marks.

    Attributes:
        topics: Those whose restrictions bind the key-space with their name.
        unsaved: Those of them that `dwcp.settings` does not have, or has lost.
        marked_ms: When the others were stored, in Unix milliseconds.
    """

    def __init__(self, view: SettingsView) -> None:
        self.topics: set[str] = set()
        self.unsaved: set[str] = set()
        self.marked_ms: dict[str, int] = {}
        self._view = view
        view.subscribe_records(PREFIX, self._on_record, lambda: self.unsaved.update(self.topics))

    def add(self, topics: Collection[str]) -> None:
        """Mark topics on this node, until `save` tells the others."""
        self.unsaved.update(topic for topic in topics if topic not in self.topics)
        self.topics.update(topics)

    async def save(self) -> None:
        """Store the unsaved marks; raises LogError."""
        topics = sorted(self.unsaved)
        await post_table_notices(self._view.log, topics)
        await self._view.save({PREFIX + topic: {} for topic in topics})

    def _on_record(self, record: LogRecord) -> None:
        topic = key_of(record).removeprefix(PREFIX)
        self.topics.add(topic)
        self.unsaved.discard(topic)
        self.marked_ms.setdefault(topic, record.record_time_ms)
