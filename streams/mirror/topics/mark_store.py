"""Reads and writes the marks of mirror topics; see `streams.mirror.model.marks`.

A topic whose name does not show its source region also gets a mark by name, which older releases
read too. A topic with such a mark is not served to other regions.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from connectors.log import Log
from streams import topics
from streams.mirror.model.marks import MARKS, Marks
from streams.mirror.rules.rules import RENAMED, SAME_NAMED, Rules
from streams.mirror.topics.topic import MirroredTopic
from streams.settings_topic import load_settings, save_settings


class MarkStore:
    """One reader's view of a cluster's marks. Its coroutines raise LogError."""

    def __init__(self, log_: Log, rules: Rules) -> None:
        self.marks = Marks()
        self._log = log_
        self._rules = rules
        self._next_offset = 0
        self._reading = asyncio.Lock()

    async def refresh(self) -> None:
        """Read what has been marked since the last time."""
        async with self._reading:
            end = (await self._log.end_offsets(topics.SETTINGS))[0]
            if end < self._next_offset:  # the topic has lost records
                self.marks, self._next_offset = Marks(), 0
            if end > self._next_offset:
                self._next_offset = await load_settings(
                    self._log, "", self._on_setting, self._next_offset
                )

    async def save(self, settings: Mapping[str, Any]) -> None:
        """Write marks, and read them back with all that other nodes wrote before."""
        if settings:
            await save_settings(self._log, settings)
            await self.refresh()

    def name_mark(self, topic: MirroredTopic) -> dict[str, Any]:
        """Return the setting that marks a mirror topic by name, if it needs one and has none."""
        rule, origin = topic.rule, "/".join(topic.origin)
        if rule.rename and self._rules.renamed.get(topic.target_name) != topic.origin:
            return {RENAMED + topic.target_name: topic.origin}
        is_unmarked = rule.same_name and origin not in self._rules.same_named
        return {SAME_NAMED + origin: True} if is_unmarked else {}

    def _on_setting(self, key: str, value: Any) -> None:
        if key.startswith(MARKS):
            self.marks.load(key.removeprefix(MARKS), value)
        elif key.startswith(SAME_NAMED):
            self._rules.same_named.add(key.removeprefix(SAME_NAMED))
        elif key.startswith(RENAMED):
            self._rules.note_renamed(key.removeprefix(RENAMED), value)
