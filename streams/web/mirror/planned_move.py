"""The routes of `dwcp mirror cutover`; see `streams.mirror.cutover.plan`.

============================  ==========================================================
route                         answer
============================  ==========================================================
POST /mirror/cutover          with ?dry_run=true: the plan for "from" and "topic", as the
                              clusters are now. Otherwise stores the "step" and what it is
                              "waiting" for; `grant` and `aborting` are also carried out
POST /mirror/fence            denies writes to "topics" of "region"; "lift": true undoes
                              that, and ?dry_run=true checks the right to change ACLs
POST /mirror/handover         at the source: records an "action" of the cutover of "topic" to
                              "target". `abort` also lifts the fence and keeps the groups
POST /mirror/stranded         the stranded records of a "topic" and "partition" from an
                              "offset" on. A POST, so that it is audited and needs the
                              write permission
POST /mirror/reconcile        at the survivor: appends for stranded records, or with
                              ?dry_run=true says what each choice would do.
                              ?only=schemas also registers the records' schemas
POST /mirror/settings/undo    gives promoted "topics" their timestamp settings back
============================  ==========================================================
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

from aiohttp import web

from schemas.access_errors import KafkaAccessError, UnsupportedApiError
from schemas.errors import InvalidChangeError
from streams.links.io.queries import Json
from streams.mirror.cutover.answers import HandoverAnswer
from streams.mirror.cutover.coordinator import Coordinator
from streams.mirror.cutover.journal import hints_of
from streams.mirror.cutover.plan import HandoverAction, HandoverRequest, Request, Step
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.mirror import Mirror
from streams.mirror.rights.comparison import acl_rows
from streams.mirror.rights.fence import plan_fence
from streams.mirror.rules.naming import is_internal
from streams.mirror.rules.rules import match_rules
from streams.mirror.stranded.model import Reconciliation, record_json
from streams.web.mirror.cutover_fields import confirm_cutover, parsed, read_options
from streams.web.mirror.drill import Survey
from streams.web.server.body import is_dry_run, read_fields


def add_planned_move_routes(
    app: web.Application, mirror: Mirror, survey: Callable[[web.Request], Survey]
) -> None:
    """Add the routes."""
    turn = asyncio.Lock()

    async def on_cutover(request: web.Request) -> web.Response:
        texts = dict.fromkeys(("from", "topic", "step", "waiting", "stranded"), "")
        flags = {
            "reverse": True,
            "begin": False,
            "accept_warnings": False,
            "reconciled": False,
            "delete_missing_keys": False,
        }
        lists: Json = {
            "producers": [],
            "groups": [],
            "moved": [],
            "unequal": [],
            "tables": [],
            "stranded_topics": [],
        }
        fields = await read_options(request, mirror, texts | flags | lists)
        asked = parsed(
            Request, fields | {name: fields[name] or None for name in ("step", "stranded")}
        )
        asked.tells_source = request.query.get("handover") == "true"
        rows = survey(request)
        coordinator = Coordinator(mirror, rows.topics, rows.groups, asked)
        if is_dry_run(request):
            return web.json_response((await coordinator.plan()).to_json())
        if asked.step is None:
            raise InvalidChangeError("step", "", f"choose one of {', '.join(Step)}")
        async with turn:
            return web.json_response((await coordinator.enter(asked.step)).model_dump(mode="json"))

    app.router.add_post("/mirror/cutover", on_cutover)
    app.router.add_post("/mirror/fence", partial(_fence, mirror))
    app.router.add_post("/mirror/handover", partial(_handover, mirror))
    app.router.add_post("/mirror/stranded", partial(_stranded, mirror, survey))
    app.router.add_post("/mirror/reconcile", partial(_reconcile, mirror))
    app.router.add_post("/mirror/settings/undo", partial(_restore_settings, mirror))


async def _fence(mirror: Mirror, request: web.Request) -> web.Response:
    defaults = {"region": "", "topics": [], "producers": [], "lift": False}
    fields = await read_options(request, mirror, defaults)
    region, topics, hints = fields["region"], fields["topics"], hints_of(fields)
    changes = mirror.clusters.changes(region)
    if fields["lift"]:
        acls, change = await changes.fence_of(topics), changes.lift
    else:
        existing = await mirror.clusters.logs[region].list_topics()
        for name in {*topics} - {name for name in existing if not is_internal(name)}:
            raise InvalidChangeError("topics", name, f"name applications' topics of {region}")
        policy = await mirror.clusters.policy(region, hints)
        acls, change = plan_fence(policy, topics, fields["producers"], hints).acls, changes.fence
    if acls:
        await confirm_cutover(request, mirror)
        if is_dry_run(request):
            await changes.check()
        else:
            await change(acls)
            await confirm_cutover(request, mirror, undo=partial(changes.lift, acls))
    return web.json_response({"acls": acl_rows(acls)})


async def _handover(mirror: Mirror, request: web.Request) -> web.Response:
    region = mirror.inspector.region
    asked = parsed(HandoverRequest, await read_fields(request, region))
    if asked.target == region or not asked.target or "/" in asked.target:
        raise InvalidChangeError(
            "target", asked.target, f"name the region that {region} is left for"
        )
    departure = await mirror.departures.record(asked, is_dry_run=is_dry_run(request))
    answer = HandoverAnswer.model_validate(departure.model_dump())
    if asked.action is HandoverAction.ABORT:
        changes = mirror.clusters.changes(region)
        fence = []
        # Where DWCP cannot even read ACLs, it has fenced nothing.
        with contextlib.suppress(KafkaAccessError, UnsupportedApiError):
            fence = await changes.fence_of(departure.topics)
        answer.lifted = acl_rows(fence)
        if not is_dry_run(request):
            answer.warnings = await _restore(mirror, asked.target, departure.topics)
            await changes.lift(fence)
    return web.json_response(answer.model_dump(mode="json"))


async def _stranded(
    mirror: Mirror, survey: Callable[[web.Request], Survey], request: web.Request
) -> web.Response:
    defaults = {"from": "", "topic": "", "partition": 0, "offset": 0}
    fields = await read_options(request, mirror, defaults)
    tp = fields["topic"], fields["partition"]
    rest = LogRange(*tp, fields["offset"])
    page = await mirror.failback.page(fields["from"], rest, survey(request).topics)
    records = [record_json(tp, record) for records in page.records() for record in records]
    next_offset = None if page.is_last else page.next_offset
    return web.json_response({"records": records, "next_offset": next_offset})


async def _restore_settings(mirror: Mirror, request: web.Request) -> web.Response:
    fields = await read_options(request, mirror, {"from": "", "topics": []})
    return web.json_response({"warnings": await _restore(mirror, fields["from"], fields["topics"])})


async def _restore(mirror: Mirror, source: str, topics: list[str]) -> list[str]:
    await mirror.rule_store.catch_up()
    rules = match_rules(mirror.rules.of(source), topics)
    promoted = [name for name in rules if rules[name].promoted]
    taken_back = [name for name in topics if f"{source}/{name}" in mirror.rules.taken_back]
    in_service = [n for n in sorted({*promoted, *taken_back}) if not mirror.rules.source_of(n)]
    return (await mirror.restorer.restore(in_service)).warnings


async def _reconcile(mirror: Mirror, request: web.Request) -> web.Response:
    only = request.query.get("only")
    if only not in (None, "schemas"):  # a misspelling must not append
        raise InvalidChangeError("only", only, "give schemas, or leave it out to append")
    asked = parsed(Reconciliation, await read_fields(request, mirror.inspector.region))
    await confirm_cutover(request, mirror)
    await mirror.rule_store.catch_up()
    if is_dry_run(request) or only:
        findings = await mirror.reconciler.compare(asked, is_dry_run=is_dry_run(request))
    else:
        findings = await mirror.reconciler.append(asked)
    return web.json_response({"findings": [each.model_dump(mode="json") for each in findings]})
