"""Resumes a link's cache of deltas, and clears it of what the peer should no longer hold.

A link does not carry every delete: any region may write one, and entities expire. So the sender
asks its merged state about each entry, when a session begins and then every few minutes. Changes
go on during that search. They wait only for the sweep, which removes at both ends what was found.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from schemas.errors import PartitionNotHeldError
from schemas.partitioning import key_space_of
from streams import topics
from streams.links.channel import OutboundPort
from streams.security.gate import Entities
from streams.state.gossip.exchange import Exchange
from transport.aio.time_slices import in_time_slices
from transport.amst.traffic import Traffic
from transport.hde.controller import Mode
from transport.hde.kept import PeerNode
from transport.hde.keyed import entity_of
from transport.session.control import STATE_FLOW

SEARCH_PAUSE_S: Final = 300.0
_PAUSE_PER_NAME_S: Final = 0.005  # keeps the search of a large cache at about 0.2 % of a core
_SLICE_NAMES: Final = 256


class CacheSweeper:
    """Gives one outbound session its cache, and sends that cache's sweeps."""

    def __init__(self, exchange: Exchange, port: OutboundPort) -> None:
        self._exchange = exchange
        self._port = port
        self._unwanted: set[bytes] = set()
        now_s = time.monotonic()
        session, node = port.session, PeerNode(port.peer, port.peer_node)
        if session.keeps_cache:
            session.use_cache(exchange.encoders.lend(node, port.partitions, session.cache, now_s))

    @property
    def is_due(self) -> bool:
        """Tell whether a sweep has to go before the next unit."""
        session = self._port.session
        return session.can_sweep and (session.cache.is_suspended or bool(self._unwanted))

    async def run(self, wake_sender: Callable[[], None]) -> None:
        """Search the cache for what must not stay, until cancelled."""
        cache = self._port.session.cache
        while cache.is_open:
            names = await asyncio.to_thread(cache.names) if cache.has_cache else []
            self._unwanted = await in_time_slices(self._choose(names))
            if self._unwanted:
                wake_sender()
            pause_s = max(SEARCH_PAUSE_S, _PAUSE_PER_NAME_S * len(names))
            del names  # megabytes, which `NodeMemory` does not count
            await asyncio.sleep(pause_s)

    async def sweep(self, mode: Mode) -> None:
        """Send a sweep, unless there is no cache to go on with. It needs credit, like any unit."""
        session, status = self._port.session, self._port.status
        is_resuming = session.cache.is_suspended
        unwanted, self._unwanted = self._unwanted, set()
        raw_bytes = session.raw_bytes
        unit, cpu_ns = await asyncio.to_thread(self._encode, unwanted, mode)
        if unit is not None:
            self._port.submit(STATE_FLOW, Traffic.STATE, unit)
            status.note(topics.STATE, unit, session.raw_bytes - raw_bytes, cpu_ns)
            status.resumed_sessions += is_resuming

    def _encode(self, unwanted: set[bytes], mode: Mode) -> tuple[bytes | None, int]:
        began_ns = time.thread_time_ns()
        unit = self._port.session.encode_sweep(unwanted, mode)
        return unit, time.thread_time_ns() - began_ns

    async def _choose(self, names: list[bytes]) -> set[bytes]:
        withheld = self._withheld_key_spaces()
        unwanted: set[bytes] = set()
        for start in range(0, len(names), _SLICE_NAMES):
            for name in names[start : start + _SLICE_NAMES]:
                entity_id = entity_of(name)
                is_allowed = not withheld or key_space_of(entity_id) not in withheld
                if not (is_allowed and self._is_visible(entity_id)):
                    unwanted.add(name)
            await asyncio.sleep(0)
        return unwanted

    def _withheld_key_spaces(self) -> set[str]:
        """Return those that must not stay in the cache, whose entries name no origin."""
        membership = self._exchange.membership
        return {
            key_space
            for key_space in self._exchange.view.store.resident
            if membership.held_refusal(Entities(key_space, is_encrypted=True), self._port.peer)
        }

    def _is_visible(self, entity_id: str) -> bool:
        try:
            entity = self._exchange.view.store.get_stored(entity_id)
        except PartitionNotHeldError:
            return False
        return entity is not None and entity.is_visible
