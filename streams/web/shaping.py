"""HTTP routes of links: their last minutes, pacing and shares.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /links                   the last minutes of its links, and why they have so many streams
GET  /links/shape             what this node keeps to, for each peer
POST /links/shape             changes it until the node ends: {"peer": "iad", "pacing_mbit_s": 50,
                              "shares": {"bulk": 2}}; what is not named stays, no peer: all;
                              with `?dry_run=true` only says what would be
============================  ==========================================================
"""

from collections.abc import Mapping, Sequence

import structlog
from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.links.io.outbound_settings import PeerLinks
from streams.links.io.stream_count import LinkSteering
from streams.links.shaping import changed
from streams.web.server.body import is_dry_run, read_json

log = structlog.get_logger(__name__)


def add_samples_route(app: web.Application, steerings: Sequence[LinkSteering]) -> None:
    """Add `GET /links`; `steerings` may grow."""

    async def show(_: web.Request) -> web.Response:
        links = [steering.to_json() for steering in steerings if steering.samples]
        return web.json_response({"links": links})

    app.router.add_get("/links", show)


def add_routes(app: web.Application, links: Mapping[str, PeerLinks]) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        links: By peer.
    """

    def answer(peers: list[str]) -> web.Response:
        shapes = [{"peer": peer, **links[peer].shape.to_json()} for peer in peers]
        return web.json_response({"shapes": shapes})

    async def show(_: web.Request) -> web.Response:
        return answer(sorted(links))

    async def change(request: web.Request) -> web.Response:
        body = await read_json(request)
        if not isinstance(body, dict):
            raise InvalidChangeError("body", body, "send an object")
        peer = body.pop("peer", None)
        if peer is not None and (not isinstance(peer, str) or peer not in links):
            raise InvalidChangeError("peer", peer, f"peers are {', '.join(sorted(links))}")
        peers = sorted(links) if peer is None else [peer]
        shapes = {peer: changed(links[peer].shape, body) for peer in peers}
        if is_dry_run(request):
            found = [{"peer": peer, **shape.to_json()} for peer, shape in shapes.items()]
            return web.json_response({"shapes": found, "is_dry_run": True})
        for peer, shape in shapes.items():
            links[peer].keep_to(shape)
            log.info("link.shape", peer=peer, **shape.to_json())
        return answer(peers)

    app.router.add_get("/links/shape", show)
    app.router.add_post("/links/shape", change)
