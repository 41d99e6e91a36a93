"""Serves the operations on links: their last minutes, probes, pacing and shares."""

from collections.abc import Collection, Mapping, Sequence

import structlog
from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.links.io.capacities import LinkCapacities
from streams.links.io.outbound_settings import PeerLinks
from streams.links.io.stream_count import LinkSteering
from streams.links.questions import Question
from streams.links.shaping import changed
from streams.web.api import links as api
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from transport.amst.capacity import Capacity, knowledge_of

log = structlog.get_logger(__name__)


def add_routes(
    app: web.Application,
    links: Mapping[str, PeerLinks],
    steerings: Sequence[LinkSteering],
    capacities: LinkCapacities,
) -> None:
    """Add the routes. `links` are by peer; they and `steerings` may grow."""

    async def show_samples(_: Call) -> object:
        samples = [steering.to_json() for steering in steerings if steering.samples]
        rows = [_capacity_row(peer, capacities.capacity(peer)) for peer in capacities.peers]
        return {"links": samples, "capacities": rows}

    async def probe(call: Call[Query, api.ProbeRequest]) -> api.LinkProbe:
        peer = _known_peer(call.body.peer, capacities.peers)
        answer = await capacities.ask(peer, Question(max_age_s=0))
        return {
            **_capacity_row(peer, answer.capacity),
            "obstacle": answer.obstacle,
            "probe_bytes": answer.probe_bytes,
            "probe_mbit_s": answer.probe_bytes_s and answer.probe_bytes_s * 8e-6,
            "probe_s": round(answer.probe_s, 2),
            "budget_left_bytes": await capacities.budget_left_bytes(peer),
        }

    async def show_shapes(_: Call) -> object:
        return {"shapes": [{"peer": peer, **links[peer].shape.to_json()} for peer in sorted(links)]}

    async def change_shapes(call: Call[Query, api.ShapeChange]) -> object:
        body = call.body
        peers = sorted(links) if body.peer is None else [_known_peer(body.peer, links)]
        pacing_mbit_s = body.pacing_mbit_s if "pacing_mbit_s" in body.model_fields_set else None
        shapes = {peer: changed(links[peer].shape, pacing_mbit_s, body.shares) for peer in peers}
        rows = [{"peer": peer, **shape.to_json()} for peer, shape in shapes.items()]
        if call.is_dry_run:
            return {"shapes": rows, "is_dry_run": True}
        for peer, shape in shapes.items():
            links[peer].keep_to(shape)
            log.info("link.shape", peer=peer, **shape.to_json())
        return {"shapes": rows}

    bind(app, api.LINKS, show_samples)
    bind(app, api.PROBE_LINK, probe)
    bind(app, api.LINK_SHAPES, show_shapes)
    bind(app, api.SHAPE_LINKS, change_shapes)


def _known_peer(peer: str, peers: Collection[str]) -> str:
    if peer not in peers:
        known = ", ".join(sorted(peers)) or "there are none"
        raise InvalidChangeError("peer", peer, f"name one of the peers: {known}")
    return peer


def _capacity_row(peer: str, capacity: Capacity | None) -> api.LinkCapacity:
    return {
        "peer": peer,
        "knowledge": knowledge_of(capacity).value,
        "mbit_s": capacity.bytes_s * 8e-6 if capacity else None,
        "evidence": capacity.evidence.value if capacity else None,
        "age_s": round(capacity.age_s, 1) if capacity else None,
    }
