"""HTTP routes of links: their last minutes, probes, pacing and shares.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /links                   the last minutes of its links, and why they have so many streams
POST /links/probe             measures the link to a peer now: {"peer": "iad"}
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
from streams.links.io.capacities import LinkCapacities
from streams.links.io.outbound_settings import PeerLinks
from streams.links.io.stream_count import LinkSteering
from streams.links.questions import Question
from streams.links.shaping import changed
from streams.web.api.node import LinkCapacity, LinkProbe
from streams.web.server.body import is_dry_run, read_json
from transport.amst.capacity import Capacity, knowledge_of

log = structlog.get_logger(__name__)


def add_samples_route(
    app: web.Application, steerings: Sequence[LinkSteering], capacities: LinkCapacities
) -> None:
    """Add `GET /links`; `steerings` may grow."""

    async def show(_: web.Request) -> web.Response:
        links = [steering.to_json() for steering in steerings if steering.samples]
        rows = [_capacity_row(peer, capacities.capacity(peer)) for peer in capacities.peers]
        return web.json_response({"links": links, "capacities": rows})

    app.router.add_get("/links", show)


def add_probe_route(app: web.Application, capacities: LinkCapacities) -> None:
    """Add `POST /links/probe`."""

    async def probe(request: web.Request) -> web.Response:
        body = await read_json(request)
        if not isinstance(body, dict) or body.keys() != {"peer"}:
            raise InvalidChangeError("body", body, 'send an object like {"peer": "us-east"}')
        peer = body["peer"]
        if peer not in capacities.peers:
            known = ", ".join(capacities.peers) or "there are none"
            raise InvalidChangeError("peer", peer, f"name one of the peers: {known}")
        answer = await capacities.ask(peer, Question(max_age_s=0))
        row: LinkProbe = {
            **_capacity_row(peer, answer.capacity),
            "obstacle": answer.obstacle,
            "probe_bytes": answer.probe_bytes,
            "probe_mbit_s": answer.probe_bytes_s and answer.probe_bytes_s * 8e-6,
            "probe_s": round(answer.probe_s, 2),
            "budget_left_bytes": await capacities.budget_left_bytes(peer),
        }
        return web.json_response(row)

    app.router.add_post("/links/probe", probe)


def _capacity_row(peer: str, capacity: Capacity | None) -> LinkCapacity:
    return {
        "peer": peer,
        "knowledge": knowledge_of(capacity).value,
        "mbit_s": capacity.bytes_s * 8e-6 if capacity else None,
        "evidence": capacity.evidence.value if capacity else None,
        "age_s": round(capacity.age_s, 1) if capacity else None,
    }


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
