"""The requests that a region knows, which its nodes share through `dwcp.settings`."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import islice
from typing import Any, Final

from streams.erasure.entries import Entry
from streams.erasure.subjects import SubjectIndex
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

PREFIX: Final = SettingPrefix.ERASURE
_RECORDS_AT_ONCE: Final = 100


class Ledger:
    """Joins every record of a request, since any node may write one. Raises `LogError`.

    Attributes:
        entries: By id; all that they say has been stored.
        listeners: Told the id of each entry that has changed, or has to be stored again.
    """

    def __init__(self, region: str, view: SettingsView) -> None:
        self.region = region
        self.entries: dict[str, Entry] = {}
        self.index = SubjectIndex()
        self.listeners: list[Callable[[str], None]] = []
        self._view = view
        self._incomplete: set[str] = set()  # compaction would leave less than we know
        self._saving = asyncio.Lock()
        view.subscribe(PREFIX, self._on_setting, self._on_reset)

    def of_entity(self, entity_id: str) -> list[Entry]:
        """Return the requests for an entity's subject."""
        return [self.entries[request_id] for request_id in self.index.of_entity(entity_id)]

    def current(self, request_ids: Iterable[str]) -> list[Entry]:
        """Return the entries of those requests that are not forgotten."""
        return [self.entries[name] for name in sorted(request_ids) if name in self.entries]

    def last_cuts(self) -> dict[int, int]:
        """Return by partition the offset from which no request has erased a write of ours."""
        last: dict[int, int] = {}
        for entry in self.entries.values():
            for partition, offset in entry.report(self.region).cuts.items():
                last[partition] = max(offset, last.get(partition, 0))
        return last

    async def catch_up(self) -> None:
        """Learn all that other nodes have stored by now."""
        await self._view.catch_up()

    async def save(self, news: Iterable[Entry]) -> None:
        """Join entries with what is known, and store those that change by it."""
        unsaved = iter(news)
        while batch := list(islice(unsaved, _RECORDS_AT_ONCE)):
            async with self._saving:
                joined: dict[str, Entry] = {}
                for entry in batch:
                    known = joined.get(entry.id) or self.entries.get(entry.id, entry)
                    joined[entry.id] = known.join(entry, self.region)
                changed = [entry for entry in joined.values() if self._is_unsaved(entry)]
                await self._view.save({PREFIX + entry.id: entry.to_json() for entry in changed})
            await asyncio.sleep(0)

    async def repair(self) -> None:
        """Store again what another node has overwritten, or the topic has lost."""
        await self.save(self.current(self._incomplete))

    async def note_loss(self, partition: int, ends: Mapping[str, int]) -> None:
        """Note by region where its log goes on after a loss, before any record does."""
        await self.catch_up()
        entries = list(self.entries.values())
        await self.save(entry.after_loss(self.region, partition, ends) for entry in entries)

    async def forget(self, request_ids: Collection[str]) -> None:
        """Delete requests."""
        await self._view.delete([PREFIX + request_id for request_id in request_ids])

    def _is_unsaved(self, entry: Entry) -> bool:
        return entry.id in self._incomplete or entry != self.entries.get(entry.id)

    def _on_setting(self, request_id: str, value: Any) -> None:
        if value is None:
            self._incomplete.discard(request_id)
            if forgotten := self.entries.pop(request_id, None):
                self.index.remove(forgotten.request.subject, request_id)
            return
        stored = Entry.model_validate(value)
        known = self.entries.get(stored.id)
        joined = self.entries[stored.id] = (known or stored).join(stored, self.region)
        if known is None:
            self.index.add(stored.request.subject, stored.id)
        if joined == stored:
            self._incomplete.discard(stored.id)
        else:
            self._incomplete.add(stored.id)
        if joined != known or joined != stored:
            self._tell(stored.id)

    def _on_reset(self) -> None:
        self._incomplete.update(self.entries)
        for request_id in self.entries:
            self._tell(request_id)

    def _tell(self, request_id: str) -> None:
        for listener in self.listeners:
            listener(request_id)
