"""Stores the choices for old rows, whether a command or the nodes' files have made them."""

from collections.abc import Mapping
from typing import Any, Final

from connectors.timing import wall_ms
from schemas.errors import LogError
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.state.tables.choices import BacklogChoice
from streams.state.tables.declarations import OldRows

PREFIX: Final = SettingPrefix.TABLE_OLD_ROWS


class Choices:
    """A region's last choice for each table. Its coroutines raise `LogError`.

    Attributes:
        in_files: What the files of the region's running nodes say, by topic.
    """

    def __init__(self, settings: SettingsView) -> None:
        self.in_files: Mapping[str, OldRows] = {}
        self._settings = settings
        self._stored: dict[str, BacklogChoice] = {}
        settings.subscribe(PREFIX, self._on_setting, self._stored.clear)

    def of(self, topic: str) -> BacklogChoice:
        """Return a table's last choice."""
        return self._stored.get(topic) or BacklogChoice()

    async def choose(self, topic: str, old_rows: OldRows) -> None:
        """Store a choice for all that a table's input holds now."""
        log, ends = self._settings.log, {}
        description = (await log.inspect_topics([topic])).get(topic)
        if isinstance(description, LogError):
            raise description
        info = None if description is None else description.info
        tps = [(topic, number) for number in range(info.partition_count if info else 0)]
        for (_, number), bounds in (await log.partition_offsets(tps)).items():
            if isinstance(bounds, LogError):
                raise bounds
            ends[number] = bounds.high_watermark
        in_file = self.in_files.get(topic, OldRows.ASK)
        choice = BacklogChoice(old_rows, wall_ms(), info.topic_id if info else "", ends, in_file)
        await self._settings.save({PREFIX + topic: choice._asdict()})

    async def follow_files(self, topic: str) -> None:
        """Make the files' choice, unless it has been made before."""
        in_file = self.in_files.get(topic, OldRows.ASK)
        if in_file is not self.of(topic).in_file:
            await self.choose(topic, in_file)

    def _on_setting(self, topic: str, value: Any) -> None:
        if value is None:
            self._stored.pop(topic, None)
        else:
            self._stored[topic] = BacklogChoice.from_setting(value)
