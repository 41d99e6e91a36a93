"""Notes in `dwcp.settings` by which a node says that it has stopped with no move unfinished.

The consumer group cannot tell such a node from one that has died with a guest in its hands.
"""

import asyncio
import contextlib
from typing import Final

from connectors.timing import wall_ms
from schemas.errors import LogError
from streams.ownership.assignment import Owner
from streams.ownership.departures import REMEMBERED_S
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

PREFIX: Final = SettingPrefix.RETIRED
WRITE_S: Final = 1.0  # without the note, its moves only count as unknown


class Retirements:
    """Those of a region, as the node `own` reads and writes them."""

    def __init__(self, view: SettingsView, own: Owner) -> None:
        self._view = view
        self._own = own
        self._stopped_ms = view.table(PREFIX)

    def __contains__(self, owner: Owner) -> bool:
        """Tell whether a node has retired."""
        return _name(owner) in self._stopped_ms

    async def withdraw(self) -> None:
        """Delete our note before any move begins, and those that nobody needs; raises LogError."""
        await self._view.load()
        expired_ms = wall_ms() - 2 * REMEMBERED_S * 1_000
        names = [
            name
            for name, at_ms in self._stopped_ms.items()
            if name == _name(self._own) or not isinstance(at_ms, int) or at_ms < expired_ms
        ]
        await self._view.delete([PREFIX + name for name in names])

    async def announce(self) -> None:
        """Store our note, if Kafka takes it soon."""
        with contextlib.suppress(LogError, TimeoutError):
            async with asyncio.timeout(WRITE_S):
                await self._view.save({PREFIX + _name(self._own): wall_ms()})


def _name(owner: Owner) -> str:
    return f"{owner.node}/{owner.url}"
