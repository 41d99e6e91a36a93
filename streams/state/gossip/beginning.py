"""Remembers that a region's log was new, until all its partitions follow their first merge rules.

A log does not stay empty: nodes mark the time in it at once. So the first node notes in
`dwcp.settings` that it found the log empty, before it joins its group. Later nodes, and the same
one after a crash, go on from these settings, under `beginning/<topic id>/`:

``empty``           no record had ever been appended
``vote/<id>``       the rules to begin under. The first vote counts. Each has its own key, so that
                    compaction keeps their order
``partition/<n>``   nobody has to wait for that partition any longer
"""

from collections.abc import Iterable, Mapping
from typing import Final

from schemas.amendments import MERGE_RULES
from schemas.errors import LogError
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.topics import SNAPSHOTS, STATE

_PREFIX: Final = SettingPrefix.BEGINNING
_EMPTY: Final = "empty"
_VOTE: Final = "vote/"
_PARTITION: Final = "partition/"


class Beginning:
    """One node's view of those settings. Its coroutines raise `LogError` if Kafka fails."""

    def __init__(self, view: SettingsView, partition_count: int) -> None:
        self._log = view.log
        self._partitions = range(partition_count)
        self._view = view
        self._partition_keys = {f"{_PARTITION}{number}" for number in self._partitions}
        self._prefix = ""
        self._settings: Mapping[str, int] = {}

    @property
    def rules(self) -> int | None:
        """The rules that the log begins under; None before the first vote."""
        return next((rules for key, rules in self._settings.items() if key.startswith(_VOTE)), None)

    @property
    def is_open(self) -> bool:
        """Whether a record could still meet rules 1 in a log that may begin under rules 2."""
        if self._settings.keys() >= self._partition_keys:  # first, because every write asks
            return False
        return _EMPTY in self._settings and self.rules in (None, MERGE_RULES)

    async def load(self, setting: int) -> None:
        """Find out whether the log is new, before this node writes to it."""
        topic_ids = await self._log.topic_ids([STATE])
        self._prefix = f"{_PREFIX}{topic_ids[STATE]}/"
        # In this order: a node whose marks we see has saved its setting before.
        is_empty = setting == MERGE_RULES and await self._is_empty()
        await self.catch_up()
        if is_empty and _EMPTY not in self._settings:
            await self._save({self._prefix + _EMPTY: True})

    async def catch_up(self) -> None:
        """Read what the region's other nodes have saved."""
        # A copy, because a later loss of these settings must not open the vote again.
        settings: dict[str, int] = {}
        await self._view.read(self._prefix, settings.__setitem__)
        self._settings = settings

    async def vote(self, rules: int, vote_id: str) -> None:
        """Propose rules under a unique id; `rules` then tells which have won."""
        await self._save({f"{self._prefix}{_VOTE}{vote_id}": rules})

    async def finish(self, partitions: Iterable[int]) -> None:
        """Tell all nodes not to wait for these partitions."""
        await self._save({self._prefix + key: True for key in self._unfinished(partitions)})

    async def _save(self, settings: Mapping[str, int]) -> None:
        if settings:
            await self._view.save(settings)
            await self.catch_up()

    def _unfinished(self, partitions: Iterable[int]) -> list[str]:
        keys = (f"{_PARTITION}{number}" for number in partitions)
        return [key for key in keys if key not in self._settings]

    async def _is_empty(self) -> bool:
        """Retention leaves the end offsets, and a recreated topic leaves its snapshots."""
        wanted = [(topic, number) for topic in (STATE, SNAPSHOTS) for number in self._partitions]
        found = (await self._log.partition_offsets(wanted)).values()
        if any(not isinstance(bounds, LogError) and bounds.high_watermark for bounds in found):
            return False
        # This waits for leaders, which a topic that was just created may lack.
        ends = [await self._log.end_offsets(topic) for topic in (STATE, SNAPSHOTS)]
        return not any(end for by_partition in ends for end in by_partition.values())
