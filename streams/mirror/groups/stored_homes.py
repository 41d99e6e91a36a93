"""Keeps the homes of consumer groups in `dwcp.settings`.

Of two homes, the one with more moves holds, but compaction keeps the last record. Kafka has no
conditional write, so two writers at once can leave the older one last. Any node that reads them in
that order writes the newer one again.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from connectors.log import Log
from streams.mirror.groups.homes import Home, Homes
from streams.settings_topic import load_settings, save_settings

HOMES: Final = "group/"  # our keys in dwcp.settings begin so


class StoredHomes:
    """Reads into `homes`, and writes from there. All coroutines raise `LogError`."""

    def __init__(self, log_: Log, homes: Homes) -> None:
        self._log = log_
        self._homes = homes
        self._writing = asyncio.Lock()
        self._is_in_doubt = True

    def on_record(self, home: Home) -> None:
        """Take a home from a reader that follows the topic."""
        self._is_in_doubt |= not self._homes.is_news(home)
        self._homes.learn(home)

    async def read(self) -> list[Home]:
        """Learn what stands in the topic; returns what compaction would leave of it."""
        last: dict[str, Home] = {}

        def take(key: str, value: dict[str, Any]) -> None:
            last[key] = Home(**value)
            self._homes.learn(last[key])

        await load_settings(self._log, HOMES, take)
        self._homes.is_complete = True
        return [*last.values()]

    async def save(self, homes: Sequence[Home]) -> None:
        """Store those that are later than what the topic says."""
        if not any(map(self._homes.is_news, homes)):
            return
        async with self._writing:
            await self.read()
            news = sorted(filter(self._homes.is_news, homes), key=lambda h: (h.moves, h.region))
            if news:
                await self._write(*news)
            for home in news:
                self._homes.learn(home)

    async def repair(self) -> None:
        """Write each home again that an older one has followed."""
        if not self._is_in_doubt:
            return
        self._is_in_doubt = False
        try:
            async with self._writing:
                lasting, names = Homes(), set()
                for home in await self.read():
                    if not self._homes.is_foreign(home):
                        lasting.learn(home)
                        names.add(home.group)
                for home in self._homes.all():
                    if home.moves and home.group in names and lasting.is_news(home):
                        await self._write(home)
        except BaseException:
            self._is_in_doubt = True
            raise

    async def _write(self, *homes: Home) -> None:
        settings = {HOMES + self._homes.key(home): home.to_json() for home in homes}
        await save_settings(self._log, settings)
