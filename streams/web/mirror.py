"""HTTP routes of copied topics.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /mirror                  every copied topic: state, lag, records and bytes; the region's rules;
                              and what must not leave it
POST /mirror                  copies a topic: {"from": "eu-west", "topic": "orders"}
POST /mirror/remove           copies it no more; what was copied stays
POST /mirror/pause            stops for a while
POST /mirror/resume           goes on; "at": "earliest" or "latest" is needed where a
                              partition was stopped because records are gone; "next"
                              leaves out a record that is too large
============================  ==========================================================

Rules are changed at the region that the copy is in; every node of it follows them. A region that
the field "to" does not name refuses. A topic that a pattern covers gets a rule of its own when it
is paused or resumed.
"""

import time
from dataclasses import replace
from typing import Any

import structlog
from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.mirror.io.mirror import Mirror
from streams.mirror.rules import Rule, make_rule, target_name
from streams.mirror.status import joined_rows, lost_place
from streams.web.checksums import add_checksum_routes
from streams.web.groups import GroupRoutes
from streams.web.server.body import read_fields
from streams.web.server.forwarding import FORWARDED, KNOWN_S, SILENCE_S, Forwarder

log = structlog.get_logger(__name__)


def add_routes(app: web.Application, mirror: Mirror, region: str, forwarder: Forwarder) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        mirror: The node's mirror.
        region: Its region.
        forwarder: Asks the region's other nodes.
    """

    async def show(request: web.Request) -> web.Response:
        kept = mirror.residency.to_json()
        copies = await _copies(request, mirror, forwarder, within_s=KNOWN_S)
        rules = [rule.to_fields() | {"to": region} for rule in mirror.all_rules()]
        found = {"topics": copies, "rules": rules, "residency": {region: kept}}
        return web.json_response(found)

    async def add(request: web.Request) -> web.Response:
        rule = make_rule(region, await read_fields(request, region))
        if rule.source not in mirror.regions:
            known = ", ".join(sorted(mirror.regions - {region})) or "none"
            raise InvalidChangeError("from", rule.source, f"no such region; linked are: {known}")
        return await change(rule.source, rule.topic, rule)

    async def remove(request: web.Request) -> web.Response:
        source, topic = _place(await read_fields(request, region))
        mirror.rule(source, topic)
        return await change(source, topic, None)

    async def pause(request: web.Request) -> web.Response:
        source, topic = _place(await read_fields(request, region))
        return await change(
            source, topic, replace(mirror.covering_rule(source, topic), paused=True)
        )

    async def resume(request: web.Request) -> web.Response:
        fields = await read_fields(request, region)
        at = fields.pop("at", None)
        source, topic = _place(fields)
        if at not in (None, "earliest", "latest", "next"):
            raise InvalidChangeError("at", at, "choose earliest, latest or next")
        known = mirror.covering_rule(source, topic)
        if at is None and (
            text := lost_place(await _copies(request, mirror, forwarder), known, region)
        ):
            raise InvalidChangeError("at", at, f"choose earliest or latest (--at): {text}")
        now_ms = time.time_ns() // 1_000_000
        rule = replace(known, paused=False, resume_at=at or "", resumed_ms=now_ms)
        return await change(source, topic, rule)

    async def change(source: str, topic: str, rule: Rule | None) -> web.Response:
        await mirror.change(source, topic, rule)
        log.info("mirror.changed", source=source, topic=topic, rule=rule and rule.to_json())
        target = target_name(rule or Rule(source, topic), topic)
        return web.json_response({"from": source, "to": region, "topic": topic, "target": target})

    app.router.add_get("/mirror", show)
    app.router.add_post("/mirror", add)
    app.router.add_post("/mirror/remove", remove)
    app.router.add_post("/mirror/pause", pause)
    app.router.add_post("/mirror/resume", resume)
    GroupRoutes(mirror, region, forwarder).add_to(app)
    add_checksum_routes(app, mirror, forwarder)


async def _copies(
    request: web.Request, mirror: Mirror, forwarder: Forwarder, within_s: float = SILENCE_S
) -> list[dict[str, Any]]:
    """Return what all nodes of the region know of each topic."""
    rows = [mirror.to_json()]
    if FORWARDED not in request.headers:
        others = await forwarder.ask_others("/mirror", within_s=within_s)
        rows += [answer["topics"] for answer in others]
    return joined_rows(rows)


def _place(fields: dict[str, Any]) -> tuple[str, str]:
    """Return region and topic."""
    for name in ("from", "topic"):
        if not isinstance(fields.get(name), str):
            raise InvalidChangeError(name, fields.get(name), "name the region and the topic")
    if unknown := fields.keys() - {"from", "topic"}:
        raise InvalidChangeError(min(unknown), fields[min(unknown)], "known are from and topic")
    return fields["from"], fields["topic"]
