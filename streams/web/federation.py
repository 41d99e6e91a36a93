"""Serves the operations that list, join, leave and evict regions."""

from collections.abc import Collection
from dataclasses import replace
from typing import Any, NamedTuple

import structlog
from aiohttp import web

from schemas.addresses import DIALS_IN_NEEDS_TLS
from schemas.errors import InvalidChangeError
from schemas.levels import DIALLING_IN
from streams.federation.gaps import Gaps
from streams.federation.io.levels import Levels
from streams.federation.io.membership import Membership
from streams.federation.io.senders import PeerSenders
from streams.federation.peers import EVICTED, LEFT, Peer, Peers
from streams.federation.standings import PRESENT
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.peer_kafkas import PeerKafkas
from streams.state.gossip.status import directory_json
from streams.web.api import peers as api
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind

log = structlog.get_logger(__name__)


class JoinChecks(NamedTuple):
    """What decides whether a region may join, and what a `join` changes besides the peers.

    Attributes:
        can_link: Whether peers can reach this node.
        is_encrypted: Whether its links have TLS.
    """

    levels: Levels
    kafkas: PeerKafkas
    can_link: bool
    is_encrypted: bool

    async def prepare(self, name: str, stored: Peer) -> None:
        """Make ready for a region that joins.

        Raises:
            InvalidChangeError: This node's links cannot serve it.
            UpgradeAwaitedError: A node of our region would not understand that it dials in.
        """
        if not self.can_link:
            remedy = "this region has no link port: set link.listen and link.tls, and restart"
            raise InvalidChangeError("region", name, remedy)
        if stored.dials_in:
            if not self.is_encrypted:
                raise InvalidChangeError("addresses", [*stored.addresses], DIALS_IN_NEEDS_TLS)
            await self.levels.require(DIALLING_IN)


def add_routes(
    app: web.Application, senders: PeerSenders, exchange: Exchange, checks: JoinChecks
) -> None:
    """Add the routes."""
    region, membership = exchange.region, exchange.membership
    peers = senders.peers

    async def show(_: Call) -> object:
        return {
            "region": region,
            "peers": [
                _row(name, peer, senders, is_tentative=name in membership.uncounted)
                for name, peer in sorted(peers.known.items())
            ],
            "taking_state": exchange.transfers.to_json(),
            "giving_state": [progress.to_json() for progress in exchange.transfers.giving()],
            "regions": directory_json(exchange),
        }

    async def join(call: Call[Query, api.JoinRequest]) -> object:
        name, peer = call.body.region, _joined(call.body, membership)
        await checks.prepare(name, peer)
        if peer.dials_in and call.body.addresses:
            await checks.kafkas.forget_dialled(name)
        return await change(name, peer)

    async def leave(call: Call[Query, api.NamedRegion]) -> object:
        name = call.body.region
        if _known(name, peers, membership.standings).state == EVICTED:
            raise InvalidChangeError("region", name, "it was evicted already")
        return await change(name, peers.in_state(name, LEFT))

    async def evict(call: Call[Query, api.EvictionRequest]) -> object:
        name = call.body.region
        is_taken_out = _known(name, peers, membership.standings).state in (LEFT, EVICTED)
        if not is_taken_out and _answers(name, senders, exchange):
            remedy = (
                "it still answers, and what it writes would never arrive: stop its nodes, or "
                f"first run `dwcp federation leave {name}`, which can be undone"
            )
            raise InvalidChangeError("region", name, remedy)
        answer = await change(name, Peer(state=EVICTED))
        await membership.store.save_with({name: Gaps(is_given_up=call.body.accept_missing)})
        return answer

    async def change(name: str, stored: Peer) -> object:
        await senders.change(name, stored)
        result = peers.in_effect(name, stored).to_json()
        log.info("federation.changed", peer=name, **result)
        return {"in": region, "region": name, **result}

    bind(app, api.FEDERATION, show)
    bind(app, api.JOIN, join)
    bind(app, api.LEAVE, leave)
    bind(app, api.EVICT, evict)


def _joined(asked: api.JoinRequest, membership: Membership) -> Peer:
    """Return what to store of a region that joins. One that counts already goes on counting."""
    peers, name = membership.peers, asked.region
    if asked.from_file:
        return peers.joined_from_file(name, asked.addresses)
    peer = peers.joined(name, asked.addresses, membership.with_standing(*PRESENT))
    counted = membership.standings.keys() | (peers.known.keys() - peers.tentative)
    return replace(peer, is_tentative=True) if asked.is_tentative and name not in counted else peer


def _row(name: str, peer: Peer, senders: PeerSenders, *, is_tentative: bool) -> dict[str, Any]:
    statuses = (sender.status for sender in senders.senders if sender.status.peer == name)
    links: list[api.PeerLink] = [
        {"address": link.address, "state": link.state, "error": link.error} for link in statuses
    ]
    return {
        "region": name,
        **replace(peer, is_tentative=is_tentative).to_json(),
        "stored_addresses": senders.peers.stored_addresses(name),
        "file_addresses": senders.peers.configured.get(name, ()),
        "links": links,
    }


def _known(name: str, peers: Peers, regions: Collection[str]) -> Peer:
    """Return a peer, or a region that is known through one."""
    return peers.known.get(name, Peer()) if name in regions else peers.get(name)


def _answers(region: str, senders: PeerSenders, exchange: Exchange) -> bool:
    """Tell whether this node hears from a region, directly or through others."""
    states = {sender.status.state for sender in senders.senders if sender.status.peer == region}
    routed = [row["region"] for row in directory_json(exchange) if row["has_route"]]
    is_reached = not states.isdisjoint({"up", "path", "refused"})
    return is_reached or region in routed or exchange.membership.has_session(region)
