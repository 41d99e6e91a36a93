"""The node's part of `dwcp mirror cutover`; `dwcp.client.cutover` puts the steps in order.

============================  ==========================================================
route                         answer
============================  ==========================================================
POST /mirror/cutover          with ?dry_run=true: the plan for "from" and "topic", as the
                              clusters are now. Otherwise stores the "step" and what it is
                              "waiting" for; `grant` and `aborting` are also carried out
POST /mirror/fence            denies writes to "topics" of "region"; "lift": true undoes
                              that, and ?dry_run=true checks the right to change ACLs
============================  ==========================================================
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from aiohttp import web

from schemas.errors import InvalidChangeError, LogError
from streams.mirror.cutover.commands import promotable
from streams.mirror.cutover.journal import ENDED, Step, hints_of
from streams.mirror.cutover.rehearsal import group_obstacles
from streams.mirror.groups.homes import own_line
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import DOWN, PAUSED, STOPPED, Row
from streams.mirror.model.problems import Cause
from streams.mirror.model.timing import wall_ms
from streams.mirror.protocol.queries import Json
from streams.mirror.rights.comparison import Scope, Shortfall, acl_rows, compare_rights
from streams.mirror.rights.fence import plan_fence
from streams.mirror.rights.policy import EVERYONE, Policy
from streams.mirror.rules.naming import is_internal
from streams.mirror.rules.rules import match_rules
from streams.web.cutover_fields import read_options
from streams.web.drill import Survey
from streams.web.server.body import is_dry_run

PROMOTING_MS: Final = 60_000  # for which the promotion of a killed command may still succeed
WAITING_MAX: Final = 1_000  # characters
_KEPT: Final = ("ignore", "open", "closed", "producers")  # a repeated command need not give them
_AFTER_PROMOTION: Final = (Step.GRANT, Step.REVERSE, Step.DONE)
_UNDOING: Final = (Step.ABORTING, Step.ABORTED)


def add_planned_move_routes(
    app: web.Application, mirror: Mirror, survey: Callable[[web.Request], Survey]
) -> None:
    """Add the routes."""
    turn = asyncio.Lock()

    async def on_cutover(request: web.Request) -> web.Response:
        texts = dict.fromkeys(("from", "topic", "step", "waiting"), "")
        others = {"reverse": True, "begin": False, "producers": [], "groups": []}
        fields = await read_options(request, mirror, texts | others)
        if fields["step"] not in (*Step, *[""] * is_dry_run(request)):
            raise InvalidChangeError("step", fields["step"], f"choose one of {', '.join(Step)}")
        move = PlannedMove(mirror, survey(request), fields)
        if is_dry_run(request):
            await move.load()
            return web.json_response(await move.plan())
        async with turn:
            await move.load()
            return web.json_response(await move.enter(Step(fields["step"])))

    async def on_fence(request: web.Request) -> web.Response:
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
            acls, change = (
                plan_fence(policy, topics, fields["producers"], hints).acls,
                changes.fence,
            )
        if acls:
            await (changes.check() if is_dry_run(request) else change(acls))
        return web.json_response({"acls": acl_rows(acls)})

    app.router.add_post("/mirror/cutover", on_cutover)
    app.router.add_post("/mirror/fence", on_fence)


class PlannedMove:
    """One request: `load`, then `plan` or `enter`. They raise InvalidChangeError or LogError."""

    def __init__(self, mirror: Mirror, survey: Survey, fields: Json) -> None:
        self._mirror = mirror
        self._survey = survey
        self._fields = fields
        self._source, self._region = fields["from"], mirror.clusters.region
        self._record: Json = {}
        self._rows: list[Row] = []
        self._promoted: list[str] = []

    async def load(self) -> None:
        """Find the cutover that this request continues, or else describe a new one."""
        mirror, fields, source = self._mirror, self._fields, self._source
        await mirror.stored_homes.read()  # and all other settings
        self._rows = [row for row in await self._survey.topics() if row["from"] == source]
        record = mirror.journal.cutovers(source).get(fields["topic"], {})
        if fields["step"] in _UNDOING:
            if not record:
                remedy = f"no cutover from {source} was begun with this argument"
                raise InvalidChangeError("topic", fields["topic"], remedy)
        elif record.get("step") in _UNDOING and not fields["begin"]:
            raise InvalidChangeError("topic", fields["topic"], "another command has aborted it")
        elif record.get("step") not in _AFTER_PROMOTION or fields["begin"]:
            record = await self._with_present_topics(record)
        rules = match_rules(mirror.rules.of(source), record["topics"])
        self._promoted = [name for name, rule in rules.items() if rule.promoted]
        self._record = record | {name: fields[name] or record.get(name, []) for name in _KEPT}
        self._record |= {
            "groups": sorted({*record["groups"], *fields["groups"]}),
            "reverse": fields["reverse"],
        }

    async def _with_present_topics(self, record: Json) -> Json:
        mirror, text, step = self._mirror, self._fields["topic"], record.get("step")
        rules = await promotable(mirror.rule_store, mirror.reverser, self._source, text, self._rows)
        pending = {name for name, rule in rules.items() if not rule.promoted}
        if step in _AFTER_PROMOTION:
            # Its topics may have come back since, and a pattern may match new ones.
            if pending.isdisjoint(record["topics"]) and not (pending and step == Step.DONE):
                return record
        elif record and step != Step.ABORTED:
            # A topic that was deleted stays fenced, so an abort must still know of it.
            fenced = sorted({*record["fenced"], *pending})
            return record | {"topics": [name for name in fenced if name in rules], "fenced": fenced}
        if not pending:
            remedy = f"it was promoted in {self._region} already: use `dwcp mirror reverse`"
            raise InvalidChangeError("topic", text, remedy)
        names = {"from": self._source, "to": self._region, "topic": text}
        topics = dict.fromkeys(("topics", "fenced"), sorted(pending))
        return names | topics | {"groups": [], "step": None, "waiting": ""}

    async def plan(self) -> Json:
        """Return the record, what is left to do, and the `problems` that forbid beginning."""
        record, clusters = self._record, self._mirror.clusters
        lists = ("fence", "grants", "transactions", "consumers", "unmoved", "problems", "notes")
        plan: Json = record | {name: [] for name in lists}
        plan |= {
            "promoted": self._promoted == record["topics"],
            "is_direct": self._source in clusters.logs,
        }
        if self._fields["step"] in _UNDOING:
            self._check_abort()
        elif record["step"] not in _AFTER_PROMOTION:
            plan["problems"] += (*self._topic_problems(), *self._overlaps())
            await self._plan_groups(plan)
            await self._plan_acls(plan)
            plan["transactions"] = [
                f"{end['topic']}/{end['partition']} has an open transaction"
                for end in await self._mirror.inspector.partitions(self._source, record["topics"])
                if end["last_stable_offset"] < end["high_watermark"]
            ]
        return plan

    async def enter(self, step: Step) -> Json:
        """Store a step, and carry it out if it is this region's."""
        record, mirror = self._record, self._mirror
        if step in _UNDOING:
            self._check_abort()
        elif step in _AFTER_PROMOTION and self._promoted != record["topics"]:
            raise InvalidChangeError("step", step.value, "the topics are not promoted yet")
        record |= {"step": step, "waiting": self._fields["waiting"][:WAITING_MAX]}
        if step == Step.ABORTED:  # another abort must not undo a later failover
            record["groups"] = []
        await mirror.journal.save_cutover(record)
        if step == Step.ABORTING and not record["waiting"]:
            return {"warnings": await self._return_groups()}
        if step == Step.GRANT and not record["waiting"]:
            await self._grant()
        return {"warnings": []}

    async def _grant(self) -> None:
        source, target = await self._policies()
        shortfall = self._shortfall(source, target, self._record["groups"])
        if shortfall.obstacles:
            raise InvalidChangeError("step", Step.GRANT.value, shortfall.obstacles[0])
        changes = self._mirror.clusters.changes(self._region)
        await changes.grant(shortfall.grants)
        if target.fence:  # the promotion only warns if it cannot lift it
            await changes.lift(await changes.fence_of(self._record["topics"]))

    def _topic_problems(self) -> Iterator[str]:
        topics = {*self._record["topics"]}
        for row in self._rows:
            is_stuck = row["state"] in (STOPPED, PAUSED, DOWN) and row["cause"] != Cause.PROMOTED
            if is_stuck and row["topic"] in topics:
                yield f"topic {row['topic']} is {row['state']}: {row['reason']}"

    def _overlaps(self) -> Iterator[str]:
        topics = {*self._record["topics"]}
        for text, other in self._mirror.journal.cutovers(self._source).items():
            is_running = other["step"] not in (*ENDED, *_AFTER_PROMOTION)
            if is_running and text != self._record["topic"] and topics & {*other["topics"]}:
                yield f"the cutover of {text} has some of these topics: finish it, or --abort it"

    async def _plan_groups(self, plan: Json) -> None:
        source, homes, topics = self._source, self._mirror.homes, {*plan["topics"]}
        consumers = await self._mirror.clusters.consumers(source, topics)
        rows = {row["group"]: row for row in await self._survey.groups() if row["home"] == source}
        plan["unmoved"] = [name for name in consumers if homes.is_from(name, source)]
        plan["groups"] = sorted({*plan["groups"], *plan["unmoved"]})
        plan["notes"] += (
            f"group {name} reads these topics, but no rule syncs it, so it does not move"
            for name in consumers
            if homes.of(name) is None
        )
        plan["notes"] += (
            f"group {name} may read these topics, but does not move: {row['reason']}"
            for name, row in rows.items()
            if row["error"] and not row["partitions"] and name not in consumers
        )
        for name in sorted(rows.keys() & plan["unmoved"]):
            plan["problems"] += group_obstacles(rows[name], self._region)
            if source in rows[name]["members_in"]:
                plan["consumers"].append(f"group {name} has consumers in {source}: stop them")
            internal = {topic["topic"] for topic in rows[name].get("internal_topics") or ()}
            if others := sorted(
                {entry["topic"] for entry in rows[name]["partitions"]}.union(internal) - topics
            ):
                plan["notes"].append(
                    f"group {name} also uses {', '.join(others)}, not cut over here"
                )

    async def _plan_acls(self, plan: Json) -> None:
        source, target = await self._policies()
        fence = plan_fence(source, plan["topics"], plan["producers"], hints_of(plan))
        shortfall = self._shortfall(source, target, plan["groups"])
        plan["fence"] = acl_rows(acl for acl in fence.acls if acl not in source.stored)
        plan["grants"] = acl_rows(shortfall.grants)
        plan["notes"] += (*fence.notes, *shortfall.doubts)
        plan["problems"] += (*fence.obstacles, *shortfall.obstacles)
        if plan["reverse"] and any(
            a.principal == EVERYONE and not a.is_allowed for a in fence.acls
        ):
            plan["problems"].append(
                f"everyone may write in {self._source}, and denying that would also stop the "
                "mirror back: name each producer with --producer, or add --no-reverse"
            )
        if self._fields["begin"] and (shortfall.grants or target.fence):
            try:
                await self._mirror.clusters.changes(self._region).check()
            except LogError as error:
                plan["problems"].append(f"in {self._region}: {error}")

    async def _policies(self) -> tuple[Policy, Policy]:
        clusters, hints = self._mirror.clusters, hints_of(self._record)
        if "*" in hints.ignore:  # for clusters whose ACLs cannot be read
            return Policy(self._source, None, hints), Policy(self._region, None, hints)
        return await clusters.policy(self._source, hints), await clusters.policy(
            self._region, hints
        )

    def _shortfall(self, source: Policy, target: Policy, groups: Sequence[str]) -> Shortfall:
        topics = frozenset((name, name) for name in self._record["topics"])
        scope = Scope(topics, frozenset(groups))
        return compare_rights(source, target, scope, hints_of(self._record))

    def _check_abort(self) -> None:
        record = self._record
        if self._promoted or record["step"] in _AFTER_PROMOTION:
            remedy = f"it was promoted in {self._region}: finish the cutover, then cut over back"
            raise InvalidChangeError("topic", record["topic"], remedy)
        if record["step"] == Step.PROMOTE and wall_ms() - record["at_ms"] < PROMOTING_MS:
            remedy = "its promotion may be in flight: try again in a minute"
            raise InvalidChangeError("topic", record["topic"], remedy)
        if record["step"] == Step.ABORTED and (overlap := next(self._overlaps(), "")):
            raise InvalidChangeError("topic", record["topic"], overlap)

    async def _return_groups(self) -> list[str]:
        """Let the moved groups be at home at the source again, which still has their offsets."""
        homes = self._mirror.homes
        moved = [name for name in self._record["groups"] if homes.region_of(name) == self._region]
        async with self._mirror.log.consumer_groups() as kafka:
            active = await kafka.active()
        idle = (own_line(name) for name in moved if not active.get(name))
        await self._mirror.stored_homes.save(
            *(homes.moved(line, self._source, self._region) for line in idle)
        )
        text = f"has consumers in {self._region} and stays there: see `dwcp mirror failback`"
        return [f"group {name} {text}" for name in moved if active.get(name)]
