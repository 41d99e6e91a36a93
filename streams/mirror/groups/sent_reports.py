"""Remembers the reports of groups that peers have, so that they get only the changes."""

import uuid
from collections.abc import Sequence
from typing import Final

from streams.links.io.queries import Json
from streams.mirror.groups.home_positions import HomeGroup

REPORTS_MAX: Final = 64


class SentReports:
    """The last reports, by version."""

    def __init__(self) -> None:
        self._reports: dict[str, dict[str, HomeGroup]] = {}  # oldest first

    def changes(
        self, groups: dict[str, HomeGroup], peer_versions: Sequence[str], *, is_complete: bool
    ) -> Json:
        """Return a report as changes to one that the peer has. Peers keep only complete ones."""
        version = uuid.uuid4().hex
        base = ""
        before: dict[str, HomeGroup] = {}
        if is_complete:
            base = next((known for known in peer_versions if known in self._reports), "")
            before = self._reports.pop(base, {})
            self._reports[version] = groups
        if len(self._reports) > REPORTS_MAX:
            del self._reports[next(iter(self._reports))]
        changed = {name: group for name, group in groups.items() if group != before.get(name)}
        return {
            "version": version,
            "base": base,
            "groups": {name: group.to_json() for name, group in changed.items()},
            "removed": sorted(before.keys() - groups.keys()),
        }
