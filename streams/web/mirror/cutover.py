"""HTTP routes that move a same-named topic to another region, and back.

============================  ==========================================================
route                         answer
============================  ==========================================================
POST /mirror/promote          makes a mirror topic here a normal topic, if its lag is 0
POST /mirror/reverse          mirrors a topic that "from" has promoted back to here
GET  /mirror/settled          answers once this node can commit nothing of the region
                              ?from=REGION that the rules forbid; nodes ask each other
============================  ==========================================================

The first two take {"from": "eu-west", "topic": "orders"}, "force": true and ?dry_run=true.
"only" narrows a pattern to a list of names.

A cutover plans before the promotion, so it asks /mirror/reverse?dry_run=true&show=settings with
"from" and "topics" only what would become of their settings.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final
from urllib.parse import urlencode

from aiohttp import web

from schemas.access_errors import KafkaAccessError, UnsupportedApiError
from schemas.errors import InvalidChangeError, LogError
from streams.links.io.queries import Json
from streams.mirror.cutover.answers import REVERSAL
from streams.mirror.cutover.commands import Order, promote, reverse, unreversed_topics
from streams.mirror.mirror import Mirror
from streams.mirror.model.topic_rows import TopicRow
from streams.ownership.assignment import LOG_FAILOVER
from streams.web.mirror.cutover_fields import confirm_cutover, read_options
from streams.web.server.body import is_dry_run, read_fields
from streams.web.server.forwarding import Forwarder

KEEPS_ORIGINALS: Final = "keeps_originals"  # in a node's own `GET /mirror`, from 0.5.0 on


def add_cutover_routes(
    app: web.Application,
    mirror: Mirror,
    forwarder: Forwarder,
    status: Callable[[web.Request], Awaitable[list[TopicRow]]],
) -> None:
    """Add the routes; `status` returns the mirror's rows on all nodes of the region."""
    region = mirror.inspector.region

    async def on_promote(request: web.Request) -> web.Response:
        order = await _read_order(request, region)
        order = order._replace(confirm=partial(confirm_cutover, request, mirror))
        if order.force:
            taken_back = await mirror.departures.take_back(
                order.source, order.topic, order.only, is_dry_run=order.dry_run
            )
            unreversed = unreversed_topics(mirror.journal, mirror.rules, order)
            order = order._replace(taken_back=taken_back, unreversed=unreversed)
        settle = partial(settle_region, mirror, forwarder, order.source)
        rows = partial(status, request)
        report = await promote(mirror.rule_store, mirror.reverser, order, rows, settle)
        if report["promoted"] and not order.dry_run:
            restoration = await mirror.restorer.restore(report["topics"])
            report["restored"] = restoration.restored
            report["notes"] += restoration.notes
            report["warnings"] += restoration.warnings
            report["warnings"] += await _lift_fence(mirror, report["topics"])
        return web.json_response(report)

    async def on_settled(request: web.Request) -> web.Response:
        source = request.query.get("from", "")
        if source not in {*mirror.regions, *mirror.federation()} - {region}:
            raise InvalidChangeError("from", source, "name a region that is mirrored to here")
        await mirror.settler.settle(source)
        return web.json_response({"from": source, "to": region})

    async def on_reverse(request: web.Request) -> web.Response:
        if is_dry_run(request) and request.query.get("show") == "settings":
            return await _preview_settings(mirror, request)
        order, peers = await _read_order(request, region), sorted(mirror.regions - {region})
        if order.source not in peers:
            remedy = f"name a linked region: {', '.join(peers) or 'there is none'}"
            raise InvalidChangeError("from", order.source, remedy)
        rows = partial(status, request)
        order = order._replace(ends_cutover="cutover" in request.query)
        has_old_nodes = partial(_may_have_old_nodes, mirror, forwarder)
        report = await reverse(mirror.rule_store, mirror.reverser, order, rows, has_old_nodes)
        return web.json_response(REVERSAL.dump_python(report, mode="json"))

    app.router.add_post("/mirror/promote", on_promote)
    app.router.add_post("/mirror/reverse", on_reverse)
    app.router.add_get("/mirror/settled", on_settled)


async def _read_order(request: web.Request, region: str) -> Order:
    fields: Json = {"force": False} | await read_fields(request, region)
    only = fields.pop("only", [])
    if not isinstance(only, list) or {*map(type, only)} - {str}:
        raise InvalidChangeError("only", only, "give a list of topic names")
    types = {"from": str, "topic": str, "force": bool}
    for name in (*types, *fields):
        if not isinstance(fields.get(name), types.get(name, ())):
            remedy = "give from and topic as text, and optionally force as true or false"
            raise InvalidChangeError(name, fields.get(name), remedy)
    return Order(fields["from"], fields["topic"], fields["force"], is_dry_run(request), only)


async def _preview_settings(mirror: Mirror, request: web.Request) -> web.Response:
    fields = await read_options(request, mirror, {"from": "", "topics": [], "keep_retention": []})
    source = fields["from"]
    previews = [
        await mirror.reverser.preview(source, name, keep_retention=name in fields["keep_retention"])
        for name in fields["topics"]
    ]
    changes = [change.model_dump() for preview in previews for change in preview.changes]
    warnings = [text for preview in previews for text in preview.warnings]
    return web.json_response({"settings": changes, "warnings": warnings})


async def _may_have_old_nodes(mirror: Mirror, forwarder: Forwarder) -> bool:
    """An old member of the consumer group does no harm unless it runs the mirror."""
    assignment = mirror.assignment
    if not assignment.capabilities:  # this node has yet to join, and knows nobody to ask
        return True
    if assignment.share is not None and LOG_FAILOVER in assignment.capabilities:  # since 0.5.0
        return False
    return await _has_old_nodes(forwarder)


async def _has_old_nodes(forwarder: Forwarder) -> bool:
    """A node that does not answer may be an old one."""
    answers, silent = await forwarder.ask_mirrors("/mirror?rows=2")
    return bool(silent) or not all(answer.get(KEEPS_ORIGINALS) for answer in answers)


async def _lift_fence(mirror: Mirror, topics: list[str]) -> list[str]:
    """Let producers write again to topics that a cutover once took from here; returns warnings."""
    changes, fence = mirror.clusters.changes(mirror.clusters.region), []
    try:
        await changes.lift(fence := await changes.fence_of(topics))
    except LogError as error:
        # Where DWCP cannot even read ACLs, it has fenced nothing.
        if fence or not isinstance(error, KafkaAccessError | UnsupportedApiError):
            return [f"the ACLs of a cutover may still deny writes; repeat the command: {error}"]
    return []


async def settle_region(mirror: Mirror, forwarder: Forwarder, source: str) -> None:
    """See `Settler.settle_region`."""

    async def ask_others() -> bool:
        _, silent = await forwarder.ask_mirrors(f"/mirror/settled?{urlencode({'from': source})}")
        return not silent

    await mirror.settler.settle_region(source, ask_others)
