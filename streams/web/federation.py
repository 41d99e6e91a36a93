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

from collections.abc import Callable
from typing import Any

import structlog
from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.federation.io.senders import PeerSenders
from streams.federation.peers import EVICTED, LEFT, Peer, Peers
from streams.state.repair.transfer import StateTransfers
from streams.web.answers.federation import PeerLink
from streams.web.server.body import read_json

log = structlog.get_logger(__name__)


def add_routes(
    app: web.Application,
    region: str,
    senders: PeerSenders,
    transfers: StateTransfers,
    *,
    can_link: bool,
    directory: Callable[[], list[dict[str, Any]]] = list,
) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        region: Its region.
        senders: Its links to the others.
        transfers: State that it takes from them.
        can_link: Whether peers can reach this node.
        directory: Returns all regions that are known, neighbours or not.
    """

    def row(name: str, peer: Peer) -> dict[str, Any]:
        links: list[PeerLink] = [
            {"address": one.status.address, "state": one.status.state, "error": one.status.error}
            for one in senders.senders
            if one.status.peer == name
        ]
        return {"region": name, **peer.to_json(), "links": links}

    async def show(_: web.Request) -> web.Response:
        peers = [row(name, peer) for name, peer in sorted(senders.peers.known.items())]
        found = {"region": region, "peers": peers, "taking_state": transfers.to_json()}
        return web.json_response(found | {"regions": directory()})

    async def join(request: web.Request) -> web.Response:
        fields = await _fields(request, "region", "addresses")
        distant = [known["region"] for known in directory() if known["state"] != EVICTED]
        peer = senders.peers.joined(fields["region"], fields["addresses"], distant)
        if not can_link:
            remedy = "this region has no link port: set link.listen and link.tls, and restart"
            raise InvalidChangeError("region", fields["region"], remedy)
        return await change(fields["region"], peer)

    async def leave(request: web.Request) -> web.Response:
        name = (await _fields(request, "region"))["region"]
        peer = _known(name, senders.peers, directory())
        if peer.state == EVICTED:
            raise InvalidChangeError("region", name, "it was evicted already")
        return await change(name, Peer(peer.addresses, LEFT))

    async def evict(request: web.Request) -> web.Response:
        name = (await _fields(request, "region"))["region"]
        _known(name, senders.peers, directory())
        return await change(name, Peer(state=EVICTED))

    async def change(name: str, peer: Peer) -> web.Response:
        await senders.change(name, peer)
        log.info("federation.changed", peer=name, **peer.to_json())
        return web.json_response({"in": region, "region": name, **peer.to_json()})

    app.router.add_get("/federation", show)
    app.router.add_post("/federation/join", join)
    app.router.add_post("/federation/leave", leave)
    app.router.add_post("/federation/evict", evict)


def _known(name: Any, peers: Peers, regions: list[dict[str, Any]]) -> Peer:
    """Return a peer, or a region that is known through one."""
    if any(row["region"] == name for row in regions):
        return peers.known.get(name, Peer())
    return peers.get(name)


async def _fields(request: web.Request, *names: str) -> dict[str, Any]:
    body = await read_json(request)
    if not isinstance(body, dict) or body.keys() != set(names):
        raise InvalidChangeError("body", body, f"send an object with {' and '.join(names)}")
    return body
