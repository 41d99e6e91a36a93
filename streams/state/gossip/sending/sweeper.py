"""Resumes a link's cache of deltas, and clears it of what the peer should no longer hold.

A link does not carry every delete: any region may write one, and entities expire. So the sender
asks its merged state about each entry, before a session uses an earlier one's cache and then
once a day. The receiver follows.
"""

import asyncio
import time
from typing import Final

from schemas.errors import PartitionNotHeldError
from schemas.partitioning import key_space_of
from streams import topics
from streams.links.channel import OutboundPort
from streams.state.gossip.exchange import Exchange
from transport.aio.time_slices import in_time_slices
from transport.amst.traffic import Traffic
from transport.hde.controller import Mode
from transport.hde.kept import PeerNode
from transport.hde.keyed import entity_of
from transport.session.control import STATE_FLOW

SWEEP_S: Final = 86_400.0  # seldom, because changes wait for it: seconds, with a full cache
_SLICE_NAMES: Final = 256


class CacheSweeper:
    """Gives one outbound session its cache, and sends that cache's sweeps."""

    def __init__(self, exchange: Exchange, port: OutboundPort) -> None:
        self._exchange = exchange
        self._port = port
        self._swept_s = now_s = time.monotonic()
        session, node = port.session, PeerNode(port.peer, port.peer_node)
        if session.keeps_cache:
            session.use_cache(exchange.encoders.lend(node, port.partitions, session.cache, now_s))

    @property
    def is_due(self) -> bool:
        """Tell whether a sweep has to go before the next unit."""
        session = self._port.session
        is_old = time.monotonic() >= self._swept_s + SWEEP_S
        return session.can_sweep and (session.cache.is_suspended or is_old)

    async def sweep(self, mode: Mode) -> None:
        """Send a sweep, unless there is no cache to go on with. It needs credit, like any unit."""
        session, status = self._port.session, self._port.status
        is_resuming = session.cache.is_suspended
        self._swept_s = time.monotonic()
        names = await asyncio.to_thread(session.cache.prepare_sweep)
        stays = await in_time_slices(self._choose(names))
        raw_bytes = session.raw_bytes
        unit, cpu_ns = await asyncio.to_thread(self._encode, stays, mode)
        if unit is not None:
            self._port.submit(STATE_FLOW, Traffic.STATE, unit)
            status.note(topics.STATE, unit, session.raw_bytes - raw_bytes, cpu_ns)
            status.resumed_sessions += is_resuming

    def _encode(self, stays: list[bool], mode: Mode) -> tuple[bytes | None, int]:
        began_ns = time.thread_time_ns()
        unit = self._port.session.encode_sweep(stays, mode)
        return unit, time.thread_time_ns() - began_ns

    async def _choose(self, names: list[bytes]) -> list[bool]:
        withheld = self._withheld_key_spaces()
        stays: list[bool] = []
        for start in range(0, len(names), _SLICE_NAMES):
            for entity_id in map(entity_of, names[start : start + _SLICE_NAMES]):
                is_allowed = not withheld or key_space_of(entity_id) not in withheld
                stays.append(is_allowed and self._is_visible(entity_id))
            await asyncio.sleep(0)
        return stays

    def _withheld_key_spaces(self) -> set[str]:
        """An entry does not name its origin, so every region's rules count."""
        peer = self._port.peer
        withheld = set(self._exchange.settings.residency.kept_from(peer))
        for region, rules in self._exchange.residencies().items():
            if rules is not None and region != peer:
                withheld.update(rules.kept_from(peer))
        return withheld

    def _is_visible(self, entity_id: str) -> bool:
        try:
            entity = self._exchange.view.store.get_stored(entity_id)
        except PartitionNotHeldError:
            return False
        return entity is not None and entity.is_visible
