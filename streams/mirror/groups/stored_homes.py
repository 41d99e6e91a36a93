"""Keeps the homes of consumer groups, and the reports of their failovers, in `dwcp.settings`.

Of two homes, the one with more moves holds, but compaction keeps the last record. Kafka has no
conditional write, so two writers at once can leave the older one last. Any node that reads them in
that order writes the newer one again.
"""

import asyncio
from typing import Any, Final

import structlog

from connectors.log import Log
from schemas.errors import LogError
from streams.mirror.groups.homes import Home, Homes
from streams.mirror.model.group_rows import FailoverReport
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, load_settings, save_setting, save_settings

log = structlog.get_logger(__name__)

HOMES: Final = SettingPrefix.GROUP
_MOVES: Final = SettingPrefix.GROUP_MOVE


class StoredHomes:
    """Reads into `homes`, and writes from there. All coroutines raise `LogError`."""

    def __init__(self, log_: Log, view: SettingsView, homes: Homes) -> None:
        self.homes = homes
        self._log = log_
        self._view = view
        self._last: dict[str, Home] = {}  # by key: what compaction would leave
        self._writing = asyncio.Lock()
        self._is_in_doubt = True
        view.subscribe(HOMES, self._on_setting, self._last.clear)

    async def read(self) -> None:
        """Learn what commands have stored by now."""
        await self._view.catch_up()
        for home in self._last.values():  # one that was foreign may be ours, since peers change
            self.homes.learn(home)
        self.homes.is_complete = True

    async def save(self, *homes: Home) -> None:
        """Store, for all nodes of the region, those that are later than what the topic says."""
        if not any(map(self.homes.is_news, homes)):
            return
        async with self._writing:
            await self.read()
            news = sorted(filter(self.homes.is_news, homes), key=lambda h: (h.moves, h.region))
            if news:
                await self._write(*news)
            for home in news:
                self.homes.learn(home)

    async def repair(self) -> None:
        """Write each home again that an older one has followed."""
        if not self._is_in_doubt:
            return
        self._is_in_doubt = False
        try:
            async with self._writing:
                await self.read()
                lasting, names = Homes(), set()
                for home in self._last.values():
                    if not self.homes.is_foreign(home):
                        lasting.learn(home)
                        names.add(home.group)
                for home in self.homes.all():
                    if home.moves and home.group in names and lasting.is_news(home):
                        await self._write(home)
        except BaseException:
            self._is_in_doubt = True
            raise

    async def note_move(self, home: Home, report: FailoverReport) -> None:
        """Keep what a failover did, if Kafka takes it: the group has moved all the same."""
        try:
            await save_setting(self._log, f"{_MOVES}{home.group}/{home.moves}", report)
        except LogError as error:
            log.warning("group.move_not_noted", group=home.group, error=str(error))

    async def moves(self) -> list[dict[str, Any]]:
        """Return what failovers did, oldest first. Reports pile up, so the view keeps none."""
        reports: list[dict[str, Any]] = []
        await load_settings(self._log, _MOVES, lambda _, report: reports.append(report))
        return reports

    def _on_setting(self, key: str, value: dict[str, Any]) -> None:
        home = self._last[key] = Home(**value)
        self._is_in_doubt |= not self.homes.is_news(home)
        self.homes.learn(home)

    async def _write(self, *homes: Home) -> None:
        settings = {HOMES + self.homes.key(home): home.to_json() for home in homes}
        await save_settings(self._log, settings)
