"""Requests that wait for a key to change. One task for each group looks at all their keys."""

import asyncio
from functools import partial
from typing import Final

from connectors.retries import Retries
from connectors.supervisor import in_module
from connectors.timing import wait_for_event
from streams.consensus.agent import GroupAgent

PAUSE_PER_KEY_S: Final = 0.000_05  # between two looks, so that they take a bounded share of a core

_Waits = dict[asyncio.Event, tuple[str, int]]  # the key, and the version that its watcher knows


class KeyWaits:
    """A node's waits for keys. A group has its task only while somebody waits."""

    def __init__(self) -> None:
        self._groups: dict[GroupAgent, tuple[_Waits, asyncio.Task[None]]] = {}

    async def until_changed(self, agent: GroupAgent, key: str, version: int, wait_s: float) -> None:
        """Return when a key has another version, or after `wait_s`."""
        if agent.look(key)[0].version != version:
            return
        if agent not in self._groups:
            waits: _Waits = {}
            self._groups[agent] = waits, asyncio.create_task(_keep_waking(agent, waits))
        waits, looking = self._groups[agent]
        has_changed = asyncio.Event()
        waits[has_changed] = key, version
        try:
            await wait_for_event(has_changed, wait_s)
        finally:
            del waits[has_changed]
            if not waits:
                del self._groups[agent]
                looking.cancel()


async def _keep_waking(agent: GroupAgent, waits: _Waits) -> None:
    with in_module("consensus"):
        retries = Retries("keys.waits_failed", on=Exception, group=agent.name)
        await retries.keep_running(partial(_wake_changed, agent, waits))


async def _wake_changed(agent: GroupAgent, waits: _Waits) -> None:
    while True:
        next_entry = agent.changed
        for has_changed, (key, version) in waits.items():
            if agent.look(key)[0].version != version:
                has_changed.set()
        await asyncio.sleep(PAUSE_PER_KEY_S * len(waits))
        await next_entry.wait()
