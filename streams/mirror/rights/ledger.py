"""Remembers in `dwcp.settings` which ACLs a grant or a fence has added.

A fence's receipts cannot do that: a tool that deletes undeclared ACLs deletes them too. Regions
copy each other's entries, and the later one wins. That is because one region may lift a fence that
another has added, and only one direction's process may be running.
"""

import json
from collections.abc import Iterable
from enum import StrEnum
from typing import Any, Final, NamedTuple

from connectors.acls import Acl, Resource
from connectors.timing import wall_ms
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

ADDED_ACLS: Final = SettingPrefix.MIRROR_ACL


class Purpose(StrEnum):
    """Why an ACL should exist."""

    GRANT = "grant"
    FENCE = "fence"
    ENDED = "ended"  # it was lifted or forgotten


class Entry(NamedTuple):
    """One ACL in the cluster of a region."""

    region: str
    acl: Acl
    at_ms: int
    purpose: Purpose

    @classmethod
    def parse(cls, key: str, value: Any) -> "Entry":
        """Read what `setting` returns; raises TypeError or ValueError."""
        (region, resource, *fields), (at_ms, purpose) = json.loads(key), value
        if [*map(type, (region, *fields))] != [str, str, bool, str, str, str, bool]:
            raise TypeError("it names no ACL")
        return cls(region, Acl(Resource(resource), *fields), int(at_ms), Purpose(purpose))

    def setting(self) -> tuple[str, Any]:
        """Return its key, without the prefix, and its value."""
        return json.dumps([self.region, *self.acl]), [self.at_ms, self.purpose]


class Ledger:
    """Of one region. Its coroutines raise LogError."""

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._entries: dict[tuple[str, Acl], Entry] = {}
        self._unsaved: set[tuple[str, Acl]] = set()
        view.subscribe(ADDED_ACLS, lambda key, value: self._merge(Entry.parse(key, value)))

    def entries(self) -> list[Entry]:
        """Return all, also those that have ended."""
        return [*self._entries.values()]

    def expected(self, region: str) -> list[Entry]:
        """Return the ACLs that a cluster should have."""
        return [e for e in self.entries() if e.region == region and e.purpose != Purpose.ENDED]

    def is_current(self, entry: Entry) -> bool:
        """Tell whether no later entry has replaced this one."""
        return self._entries.get(entry[:2]) == entry

    async def note(self, region: str, acls: Iterable[Acl], purpose: Purpose) -> None:
        """Replace the entries of some ACLs, even those from a clock that is ahead of ours."""
        entries = []
        for acl in acls:
            earlier = self._entries.get((region, acl))
            at_ms = max(wall_ms(), earlier.at_ms + 1 if earlier else 0)
            entries.append(Entry(region, acl, at_ms, purpose))
        await self._save(entries)

    def learn(self, key: str, value: Any) -> None:
        """Take a setting of another region; raises TypeError or ValueError."""
        if self._is_news(entry := Entry.parse(key, value)):
            self._merge(entry)
            self._unsaved.add(entry[:2])

    async def save_learned(self) -> None:
        """Keep what `learn` has taken, for when that region is lost."""
        entries = [self._entries[key] for key in self._unsaved]
        await self._save(entries)
        self._unsaved -= {entry[:2] for entry in entries if self.is_current(entry)}

    def _is_news(self, entry: Entry) -> bool:
        return entry[:2] not in self._entries or entry > self._entries[entry[:2]]

    def _merge(self, entry: Entry) -> None:
        if self._is_news(entry):
            self._entries[entry[:2]] = entry

    async def _save(self, entries: Iterable[Entry]) -> None:
        await self._view.save({ADDED_ACLS + k: value for k, value in map(Entry.setting, entries)})
