"""HTTP routes of copied topics.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /mirror                  every copied topic: state, lag, records and bytes; the region's rules;
                              and what must not leave it
GET  /mirror/rules            only the rules of topics and groups, and the possible sources
POST /mirror                  copies a topic: {"from": "eu-west", "topic": "orders"}
POST /mirror/remove           copies it no more; what was copied stays. With "override": true,
                              removes only what commands have stored against the file
POST /mirror/pause            stops for a while
POST /mirror/resume           goes on; "at": "earliest" or "latest" is needed where a
                              partition was stopped because records are gone; "next"
                              leaves out a record that Kafka refuses
============================  ==========================================================

Rules are changed at the region that the copy is in; every node of it follows them. A region that
the field "to" does not name refuses. A topic that a pattern covers gets a rule of its own when it
is paused or resumed. Answers add "warnings", "resumed" and "unchanged" where they apply.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from aiohttp import web

from connectors.timing import wall_ms
from schemas.errors import InvalidChangeError, LogError
from schemas.kernels import kernel_name
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import joined_rows, legacy_row
from streams.mirror.model.older_rows import read_topics
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.offset_sync.reports import joined_not_synced
from streams.mirror.rules.commands import Plan, plan_add, plan_pause, plan_resume, removal_warnings
from streams.mirror.rules.fields import make_rule
from streams.mirror.rules.naming import is_control, target_name
from streams.mirror.rules.rule import Rule
from streams.web.answers.mirror import MirrorRules, MirrorStatus, RuleChanged, TopicRule
from streams.web.mirror.checksums import add_checksum_routes
from streams.web.mirror.cutover import KEEPS_ORIGINALS, add_cutover_routes, settle_region
from streams.web.mirror.drill import Survey, add_drill_route
from streams.web.mirror.groups import GroupRoutes
from streams.web.mirror.planned_move import add_planned_move_routes
from streams.web.mirror.translate import add_translate_route
from streams.web.server.body import read_fields
from streams.web.server.forwarding import FORWARDED, KNOWN_S, SILENCE_S, Forwarder


def add_routes(
    app: web.Application,
    mirror: Mirror,
    region: str,
    forwarder: Forwarder,
    kafka_limits: Callable[[], dict[str, list[str]]] = dict,
) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        mirror: The node's mirror.
        region: Its region.
        forwarder: Asks the region's other nodes.
        kafka_limits: Returns the guarantees that are weaker, for each cluster that has any.
    """

    async def show(request: web.Request) -> web.Response:
        kept = mirror.settings.residency.to_json()
        others = await _other_nodes(request, forwarder, KNOWN_S)
        kernels = {name for other in others for name in other.get("batch_kernel", {}).values()}
        status: MirrorStatus = {
            "topics": _joined(request, mirror, others),
            "rules": _rules(mirror, region),
            "residency": {region: kept},
            "batch_kernel": {region: ", ".join(sorted({kernel_name().value, *kernels}))},
            "kafka_limits": kafka_limits(),
            "left_out": mirror.status.left_out(),
            "overrides": [
                {
                    "from": override.source,
                    "to": region,
                    "topic": override.topic,
                    "text": override.text,
                }
                for override in mirror.rule_store.overrides()
            ],
            "groups_not_synced": joined_not_synced(
                [mirror.group_sync.not_synced(), *(o.get("groups_not_synced", ()) for o in others)]
            ),
        }
        if FORWARDED in request.headers:
            return web.json_response({**status, KEEPS_ORIGINALS: True})
        return web.json_response(status)

    async def show_rules(_: web.Request) -> web.Response:
        homes = [home.described() for home in mirror.homes.all() if home.region]
        sources = sorted(mirror.regions - {region})
        return web.json_response(
            MirrorRules(rules=_rules(mirror, region), homes=homes, sources=sources)
        )

    async def add(request: web.Request) -> web.Response:
        rule = make_rule(region, await read_fields(request, region))
        _check_source(rule, region, mirror)
        rows = [
            row
            for row in joined_rows([mirror.to_json()], mirror.status.expected_rows())
            if row["to"] == region
        ]
        plan = plan_add(rule, mirror.rules.all(), rows, wall_ms())
        replaces = any(old.key == rule.key and old != rule for old in mirror.rules.all())
        return await carry_out(rule, plan, stops=replaces or rule.paused)

    async def remove(request: web.Request) -> web.Response:
        return await _remove(mirror, forwarder, region, await read_fields(request, region))

    async def pause(request: web.Request) -> web.Response:
        source, topic = _place(await read_fields(request, region))
        rule = mirror.rules.covering(source, topic)
        return await carry_out(rule, plan_pause(rule, mirror.rules.of(source)), stops=True)

    async def resume(request: web.Request) -> web.Response:
        fields = await read_fields(request, region)
        at = fields.pop("at", None)
        source, topic = _place(fields)
        if at not in (None, "earliest", "latest", "next"):
            raise InvalidChangeError("at", at, "choose earliest, latest or next")
        rule = mirror.rules.covering(source, topic)
        rows = [row for row in await _copies(request, mirror, forwarder) if row["from"] == source]
        return await carry_out(
            rule, plan_resume(rule, mirror.rules.of(source), rows, at or "", wall_ms())
        )

    async def carry_out(named: Rule, plan: Plan, *, stops: bool = False) -> web.Response:
        await mirror.rule_store.save(plan.rules)
        warnings = [
            *plan.warnings,
            *(await _stop(mirror, forwarder, named.source) if stops else ()),
        ]
        return web.json_response(_carried_out(plan, _changed(named, region, warnings)))

    app.router.add_get("/mirror", show)
    app.router.add_get("/mirror/rules", show_rules)
    app.router.add_post("/mirror", add)
    app.router.add_post("/mirror/remove", remove)
    app.router.add_post("/mirror/pause", pause)
    app.router.add_post("/mirror/resume", resume)
    _add_move_routes(app, mirror, region, forwarder)
    add_checksum_routes(app, mirror, forwarder)
    add_translate_route(app, mirror, forwarder)


def _add_move_routes(
    app: web.Application, mirror: Mirror, region: str, forwarder: Forwarder
) -> None:
    groups = GroupRoutes(mirror, region, forwarder)
    topics = partial(_copies, mirror=mirror, forwarder=forwarder)

    def survey(request: web.Request) -> Survey:
        return Survey(partial(topics, request), groups.current_rows)

    groups.add_to(app)
    add_cutover_routes(app, mirror, forwarder, topics)
    add_drill_route(app, mirror, survey)
    add_planned_move_routes(app, mirror, survey)


async def _remove(
    mirror: Mirror, forwarder: Forwarder, region: str, fields: dict[str, Any]
) -> web.Response:
    is_override = fields.pop("override", False)
    source, topic = _place(fields)
    if not isinstance(is_override, bool):
        raise InvalidChangeError("override", is_override, "give true or false")
    if is_override:
        rule, warnings = await mirror.rule_store.follow_file(source, topic), []
    else:
        rule = mirror.rules.get(source, topic)
        await mirror.rule_store.remove(source, topic)
        warnings = [*removal_warnings(rule, mirror.rules.of(source))]
    warnings += await _stop(mirror, forwarder, source)
    return web.json_response(_changed(rule, region, warnings))


async def _stop(mirror: Mirror, forwarder: Forwarder, source: str) -> list[str]:
    """End the transactions in flight; a warning says if that fails, as the rule is stored."""
    try:
        await settle_region(mirror, forwarder, source)
    except LogError as error:
        return [f"records that are in flight may still arrive: {error}"]
    return []


async def _copies(request: web.Request, mirror: Mirror, forwarder: Forwarder) -> list[TopicRow]:
    """Return what all nodes of the region know of each topic."""
    return _joined(request, mirror, await _other_nodes(request, forwarder, SILENCE_S))


async def _other_nodes(
    request: web.Request, forwarder: Forwarder, within_s: float
) -> list[dict[str, Any]]:
    if FORWARDED in request.headers:
        return []
    return (await forwarder.ask_mirrors("/mirror?rows=2", within_s=within_s))[0]


def _joined(request: web.Request, mirror: Mirror, others: list[dict[str, Any]]) -> list[TopicRow]:
    if FORWARDED in request.headers:
        rows = joined_rows([mirror.to_json()])
        return rows if "rows" in request.query else [*map(legacy_row, rows)]
    theirs = [read_topics(answer["topics"], mirror.settings.region) for answer in others]
    return joined_rows([mirror.to_json(), *theirs], mirror.status.expected_rows())


def _rules(mirror: Mirror, region: str) -> list[TopicRule]:
    rules = mirror.rules.all()
    rows = [rule.to_fields() | {"to": region, "promoted": rule.promoted} for rule in rules]
    return cast("list[TopicRule]", rows)


def _changed(rule: Rule, region: str, warnings: list[str]) -> RuleChanged:
    answer: RuleChanged = {
        "from": rule.source,
        "to": region,
        "topic": rule.topic,
        "target": target_name(rule, "*" if rule.regex else rule.topic),
    }
    if warnings:
        answer["warnings"] = warnings
    return answer


def _carried_out(plan: Plan, answer: RuleChanged) -> RuleChanged:
    if not plan.rules:
        answer["unchanged"] = True
    if plan.resumed:
        answer["resumed"] = list(plan.resumed)
    return answer


def _check_source(rule: Rule, region: str, mirror: Mirror) -> None:
    if rule.source in mirror.regions:
        return
    known = ", ".join(sorted(mirror.regions - {region})) or "none"
    if rule.source not in mirror.federation():
        raise InvalidChangeError("from", rule.source, f"no such region; linked are: {known}")
    if not is_control(rule.topic):
        remedy = (
            f"{region} has no link with it: mirror the topic to a region in between, then its "
            f"mirror topic {rule.source}.{rule.topic} from there; linked are: {known}"
        )
        raise InvalidChangeError("from", rule.source, remedy)


def _place(fields: dict[str, Any]) -> tuple[str, str]:
    """Return region and topic."""
    for name in ("from", "topic"):
        if not isinstance(fields.get(name), str):
            raise InvalidChangeError(name, fields.get(name), "name the region and the topic")
    if unknown := fields.keys() - {"from", "topic"}:
        raise InvalidChangeError(min(unknown), fields[min(unknown)], "known are from and topic")
    return fields["from"], fields["topic"]
