"""The notes in `dwcp.settings` that explain what is left of former origins' topics.

A checkpoint in the topic cannot do that: the only region that writes there may be gone for good.
A note counts while its topic starts at its offset, so it is stored before the records are deleted.
"""

from typing import Final

from pydantic import ConfigDict

from streams.service_logs.history import Remnant
from streams.service_logs.io.settings import CATCH_UP_S
from streams.service_logs.membership import Message
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

REMNANTS: Final = SettingPrefix.SERVICE_LOG_REMNANT


class _Note(Message):
    model_config = ConfigDict(ser_json_bytes="hex", val_json_bytes="hex")

    remnant: Remnant


class Remnants:
    """Finds and stores the notes of trimmed topics. Both methods may raise LogError."""

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._notes = view.table(REMNANTS)

    async def find(self, topic: str, topic_id: str | None, start_offset: int) -> Remnant | None:
        """Return what a topic begins with, if a later epoch's trim has cut it there."""
        await self._view.catch_up(CATCH_UP_S)
        note = self._notes.get(f"{topic}/{topic_id}/{start_offset}")
        return _Note.model_validate(note).remnant if note else None

    async def save(self, topic: str, topic_id: str, start_offset: int, remnant: Remnant) -> None:
        """Store a note, and delete those of offsets that are gone."""
        prefix = f"{topic}/{topic_id}/"
        key = f"{prefix}{remnant.cut.offset}"
        if self._notes.get(key):
            return
        await self._view.save({REMNANTS + key: _Note(remnant=remnant).model_dump(mode="json")})
        keys = [key for key, note in self._notes.items() if note and key.startswith(prefix)]
        outdated = [key for key in keys if int(key.removeprefix(prefix)) < start_offset]
        await self._view.delete([REMNANTS + key for key in outdated])
