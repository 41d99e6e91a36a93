"""HTTP routes of the federation: which regions there are links with.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /federation              every other region: addresses, state, links; and what state this
                              node is taking from them
POST /federation/join         links with a region: {"region": "gru", "addresses": ["host:7400"]}
POST /federation/leave        ends the links with it, both ways: {"region": "gru"}
POST /federation/evict        the same for ever: nothing waits for it any more
============================  ==========================================================

Each region decides for itself; all its nodes follow, also after a restart.
"""

from collections.abc import Collection
from typing import Any

import structlog
from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.federation.io.senders import PeerSenders
from streams.federation.peers import EVICTED, LEFT, Peer, Peers
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.status import directory_json
from streams.web.answers.federation import PeerLink
from streams.web.server.body import read_json

log = structlog.get_logger(__name__)


def add_routes(
    app: web.Application, senders: PeerSenders, exchange: Exchange, *, can_link: bool
) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        senders: Its links to other regions.
        exchange: Knows all regions, neighbours or not, and the state that is taken from them.
        can_link: Whether peers can reach this node.
    """
    region = exchange.region
    peers = senders.peers

    async def show(_: web.Request) -> web.Response:
        rows = [_row(name, peer, senders) for name, peer in sorted(peers.known.items())]
        found = {"region": region, "peers": rows, "taking_state": exchange.transfers.to_json()}
        found["giving_state"] = [progress.to_json() for progress in exchange.transfers.giving()]
        return web.json_response(found | {"regions": directory_json(exchange)})

    async def join(request: web.Request) -> web.Response:
        fields = await _fields(request, "region", "addresses", flag="from_file")
        if fields.get("from_file"):
            peer = peers.joined_from_file(fields["region"], fields["addresses"])
        else:
            distant = exchange.standings.keys() - exchange.evicted()
            peer = peers.joined(fields["region"], fields["addresses"], distant)
        if not can_link:
            remedy = "this region has no link port: set link.listen and link.tls, and restart"
            raise InvalidChangeError("region", fields["region"], remedy)
        return await change(fields["region"], peer)

    async def leave(request: web.Request) -> web.Response:
        name = (await _fields(request, "region"))["region"]
        if _known(name, peers, exchange.standings).state == EVICTED:
            raise InvalidChangeError("region", name, "it was evicted already")
        return await change(name, Peer(peers.stored_addresses(name), LEFT))

    async def evict(request: web.Request) -> web.Response:
        fields = await _fields(request, "region", flag="if_silent")
        name = fields["region"]
        _known(name, peers, exchange.standings)
        if fields.get("if_silent") and _answers(name, senders, exchange):
            remedy = "it still answers: stop its nodes, or use `dwcp federation leave`"
            raise InvalidChangeError("region", name, remedy)
        return await change(name, Peer(state=EVICTED))

    async def change(name: str, stored: Peer) -> web.Response:
        await senders.change(name, stored)
        result = peers.in_effect(name, stored).to_json()
        log.info("federation.changed", peer=name, **result)
        return web.json_response({"in": region, "region": name, **result})

    app.router.add_get("/federation", show)
    app.router.add_post("/federation/join", join)
    app.router.add_post("/federation/leave", leave)
    app.router.add_post("/federation/evict", evict)


def _row(name: str, peer: Peer, senders: PeerSenders) -> dict[str, Any]:
    statuses = (sender.status for sender in senders.senders if sender.status.peer == name)
    links: list[PeerLink] = [
        {"address": link.address, "state": link.state, "error": link.error} for link in statuses
    ]
    return {
        "region": name,
        **peer.to_json(),
        "stored_addresses": senders.peers.stored_addresses(name),
        "file_addresses": senders.peers.configured.get(name, ()),
        "links": links,
    }


def _known(name: Any, peers: Peers, regions: Collection[str]) -> Peer:
    """Return a peer, or a region that is known through one."""
    if isinstance(name, str) and name in regions:
        return peers.known.get(name, Peer())
    return peers.get(name)


def _answers(region: str, senders: PeerSenders, exchange: Exchange) -> bool:
    """Tell whether this node hears from a region, directly or through others."""
    states = {sender.status.state for sender in senders.senders if sender.status.peer == region}
    routed = [row["region"] for row in directory_json(exchange) if row["has_route"]]
    is_reached = not states.isdisjoint({"up", "path", "refused"})
    return is_reached or region in routed or exchange.has_session(region)


async def _fields(request: web.Request, *names: str, flag: str | None = None) -> dict[str, Any]:
    """Read a body that has all of `names`, and perhaps the boolean `flag`."""
    body = await read_json(request)
    if not isinstance(body, dict) or body.keys() - {flag} != set(names):
        raise InvalidChangeError("body", body, f"send an object with {' and '.join(names)}")
    if flag is not None and not isinstance(body.get(flag, False), bool):
        raise InvalidChangeError(flag, body[flag], "write true or false")
    return body
