"""The notes in `dwcp.settings` of how far a region has trimmed the topics of service logs.

The offset is part of a note's key, and the highest one counts. Under one key for each topic, a slow
node could overwrite a higher offset, and compaction would then remove that.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from connectors.log import Log, NewRecord
from connectors.topic_ids import may_be_same
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.topics import SETTINGS

_PREFIX: Final = SettingPrefix.TRIMMED


class TrimNote(NamedTuple):
    """A snapshot in the topic replaces its records before `offset`."""

    topic: str
    topic_id: str
    offset: int

    @property
    def key(self) -> bytes:
        """Its key in `dwcp.settings`."""
        return f"{_PREFIX}{self.topic}/{self.topic_id}/{self.offset}".encode()

    def covers(self, other: "TrimNote") -> bool:
        """Tell whether it allows all that the other one does."""
        is_same_topic = self.topic == other.topic and may_be_same(self.topic_id, other.topic_id)
        return is_same_topic and self.offset >= other.offset


async def load_notes(view: SettingsView) -> set[TrimNote]:
    """Return the notes about all topics; raises LogError."""
    notes: set[TrimNote] = set()

    def on_setting(name: str, value: object) -> None:
        topic, topic_id, offset = name.split("/")
        if value is not None:
            notes.add(TrimNote(topic, topic_id, int(offset)))

    await view.read(_PREFIX, on_setting)
    return notes


async def save_note(log_: Log, note: TrimNote, replaced: Iterable[TrimNote]) -> None:
    """Store a note, and then delete those that it replaces; raises LogError."""
    tombstones = [NewRecord(old.key, None) for old in sorted(replaced)]
    await log_.append(SETTINGS, 0, [NewRecord(note.key, b"true"), *tombstones])
