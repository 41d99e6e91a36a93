"""Keeps the learned nodes of peers in `dwcp.settings`.

A node that starts while a peer's listed node is dead would otherwise find none of the others.
"""

import asyncio
from functools import partial
from typing import Final, NamedTuple, NoReturn

from pydantic import TypeAdapter

from connectors.retries import Retries
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, save_setting
from transport.session.nodes import NODES_MAX, NamedNode

PREFIX: Final = SettingPrefix.PEER_NODES
PAUSE_S: Final = 1.0  # bounds what a peer can make us write


class _Entry(NamedTuple):
    listed: tuple[str, ...]
    nodes: tuple[NamedNode, ...]


_ENTRY: Final = TypeAdapter(_Entry)


class KnownNodes:
    """What was learned of each peer. It holds while the addresses that led to it are listed."""

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._log = view.log
        self._entries: dict[str, _Entry] = {}
        self._unsaved: dict[str, _Entry] = {}
        self._changed = asyncio.Event()

    async def load(self) -> None:
        """Read what our region has stored; raises LogError."""
        await self._view.read(PREFIX, self._learn)

    def get(self, peer: str, listed: tuple[str, ...]) -> tuple[NamedNode, ...]:
        """Return the nodes that these addresses last led to."""
        entry = self._entries.get(peer)
        return entry.nodes[:NODES_MAX] if entry and set(entry.listed) <= set(listed) else ()

    def note(self, peer: str, listed: tuple[str, ...], nodes: tuple[NamedNode, ...]) -> None:
        """Have a peer's nodes stored, if they have changed."""
        entry = _Entry(listed, tuple(node._replace(partitions=frozenset()) for node in nodes))
        if entry != self._entries.get(peer, _Entry(listed, ())):
            self._entries[peer] = self._unsaved[peer] = entry
            self._changed.set()

    async def run(self) -> NoReturn:
        """Store changes until cancelled."""
        retries = Retries("peer_nodes.not_stored", is_optional=True)
        while True:
            await self._changed.wait()
            self._changed.clear()
            unsaved, self._unsaved = self._unsaved, {}
            for peer, entry in unsaved.items():
                value = _ENTRY.dump_python(entry, mode="json")
                await retries.until_done(partial(save_setting, self._log, PREFIX + peer, value))
            await asyncio.sleep(PAUSE_S)

    def _learn(self, peer: str, value: object) -> None:
        self._entries[peer] = _ENTRY.validate_python(value)
