"""Tells a peer's nodes from nodes that have its name and certificate, but another Kafka.

A region's Kafka is known by the topic id of its `dwcp.state`. The evidence, strongest first:

1. The id that our partitions' offsets refer to. A node with state must have it.
2. The id of the open sessions. A cluster that was rebuilt has none.
3. The id that last answered at the peer's listed addresses. It is stored, so that it also holds
   while we start, while the peer is down, and at nodes without partitions.

A peer that dials in has no address to vouch for it. There, an operator does: a `join` forgets 3.

A caller about which nothing is known is admitted, until another Kafka answers at those addresses.
All of it is checked before a session replaces another, or any of its messages is read.
"""

import contextlib
from collections.abc import Iterable
from functools import partial
from typing import Final, Generic, TypeVar

from connectors.retries import Retries
from schemas.addresses import DIALS_IN
from schemas.errors import PeerRefusedError
from streams.links.channel import Channel, InboundPort, OutboundPort
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.state.gossip.exchange import Exchange

PREFIX: Final = SettingPrefix.PEER_KAFKA

_Port = InboundPort | OutboundPort
_AnyPort = TypeVar("_AnyPort", bound=_Port)


class PeerKafkas:
    """What one node knows of its peers' Kafka clusters."""

    def __init__(self, exchange: Exchange, view: SettingsView) -> None:
        # Both hold the admitted sessions that have named an id.
        self._callers: list[InboundPort] = []
        self._dialled: list[OutboundPort] = []
        self._exchange = exchange
        self._view = view
        self._listed_ids = view.table(PREFIX)

    def admit_caller(self, port: InboundPort, log_id: str) -> None:
        """Admit a node that has dialled us; raises `PeerRefusedError`."""
        if not port.session.peer_kafka_id:  # its Kafka has no topic ids
            return
        self._exchange.histories.check_origin(port.peer, log_id)
        if port.session.peer_kafka_id != self._offsets_id(port.peer):
            self._check_open_sessions(port, self._ports)
            self._check_listed(port)
        self._callers.append(port)

    def admit_dialled(self, port: OutboundPort) -> None:
        """Admit a node that we have dialled; raises `PeerRefusedError`."""
        if not port.session.peer_kafka_id:
            return
        if not self._known_id(port.peer):
            self._check_open_sessions(port, self._dialled)
            for caller in _of_other_kafkas(port, self._callers):
                caller.end(f"another Kafka answers at the address of {port.peer}")
        elif port.session.peer_kafka_id != self._offsets_id(port.peer):
            self._check_open_sessions(port, self._ports)
        self._dialled.append(port)

    def forget(self, port: _Port) -> None:
        """Drop a session that has ended."""
        self._callers = [other for other in self._callers if other is not port]
        self._dialled = [other for other in self._dialled if other is not port]

    async def store_dialled(self, port: _Port, log_id: str) -> None:
        """Store which Kafka a peer's address leads to; raises LogError."""
        kafka_id = port.session.peer_kafka_id
        with contextlib.suppress(PeerRefusedError):  # `StateSender` may serve such a peer
            self._exchange.histories.check_origin(port.peer, log_id)
            if kafka_id and self._listed_ids.get(port.peer) != kafka_id:
                await self._view.save({PREFIX + port.peer: kafka_id})

    async def forget_dialled(self, region: str) -> None:
        """Forget which Kafka last answered for a region; raises LogError."""
        if region in self._listed_ids:
            await self._view.delete([PREFIX + region])

    def was_dialled(self, region: str) -> bool:
        """Tell whether a region has ever answered at an address that we had for it."""
        return region in self._listed_ids

    @property
    def _ports(self) -> list[_Port]:
        return [*self._callers, *self._dialled]

    def _check_open_sessions(self, port: _Port, others: Iterable[_Port]) -> None:
        if rivals := _of_other_kafkas(port, others):
            raise PeerRefusedError(
                "region_log",
                f"node {port.peer_node} uses another Kafka than node {rivals[0].peer_node} of "
                f"{port.peer!r}, which is linked with {self._exchange.region!r}. Stop the one "
                "that runs with a copy of the region's file",
            )

    def _check_listed(self, port: _Port) -> None:
        peer, region = port.peer, self._exchange.region
        listed = self._exchange.membership.peers.linked.get(peer)
        if listed is None or self._known_id(peer) in ("", port.session.peer_kafka_id):
            return
        remedy = f"make its address in `peers` reachable from {region}"
        if listed.dials_in:
            remedy = f"run `dwcp federation join {peer} {DIALS_IN}` in {region}"
        raise PeerRefusedError(
            "region_log",
            f"node {port.peer_node} uses another Kafka than the {peer!r} that {region!r} last "
            "reached at its address. If the node runs with a copy of that region's file, stop "
            f"it. If {peer} was rebuilt, {remedy}",
        )

    def _known_id(self, peer: str) -> str:
        return self._listed_ids.get(peer) or self._offsets_id(peer)

    def _offsets_id(self, peer: str) -> str:
        ids = (owned.log_id(peer) for owned in self._exchange.partitions.active.values())
        return next(filter(None, ids), "")


def _of_other_kafkas(port: _Port, others: Iterable[_AnyPort]) -> list[_AnyPort]:
    """Return the sessions with the same region that have named another id."""
    kafka_id = port.session.peer_kafka_id
    return [
        one for one in others if one.peer == port.peer and one.session.peer_kafka_id != kafka_id
    ]


class _Check(Channel, Generic[_AnyPort]):
    def __init__(self, kafkas: PeerKafkas, port: _AnyPort) -> None:
        self._kafkas = kafkas
        self._port = port
        self._log_id = ""

    def close(self) -> None:
        """See `Channel`."""
        self._kafkas.forget(self._port)


class CallerCheck(_Check[InboundPort]):
    """Applies `PeerKafkas` to a session that a peer opens."""

    async def admit(self, log_id: str) -> None:
        """See `Channel`."""
        self._kafkas.admit_caller(self._port, log_id)


class DialledCheck(_Check[OutboundPort]):
    """Applies `PeerKafkas` to a session that we open."""

    async def admit(self, log_id: str) -> None:
        """See `Channel`."""
        self._log_id = log_id
        self._kafkas.admit_dialled(self._port)

    async def run(self) -> None:
        """See `Channel`."""
        store = partial(self._kafkas.store_dialled, self._port, self._log_id)
        await Retries("peer_kafka.not_stored", is_optional=True).until_done(store)
