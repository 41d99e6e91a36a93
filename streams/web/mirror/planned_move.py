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
from collections.abc import Callable, Iterator
from typing import Final

from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.mirror.cutover.commands import promotable
from streams.mirror.cutover.journal import ENDED, Step, hints_of
from streams.mirror.cutover.standby_rights import standby_topics
from streams.mirror.groups.homes import matches, own_line, plain_name
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import Row
from streams.mirror.model.timing import wall_ms
from streams.mirror.offset_sync.selection import Choice
from streams.mirror.protocol.queries import Json
from streams.mirror.rights.comparison import acl_rows
from streams.mirror.rights.fence import plan_fence
from streams.mirror.rules.naming import is_internal
from streams.mirror.rules.rules import match_rules
from streams.web.mirror.cutover_fields import read_options
from streams.web.mirror.drill import Survey
from streams.web.mirror.move_plan import MovePlan, risk_keys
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
        flags = {"reverse": True, "begin": False, "accept_warnings": False}
        lists: Json = {"producers": [], "groups": [], "moved": []}
        fields = await read_options(request, mirror, texts | flags | lists)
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
        self._late: list[str] = []  # topics that appeared after the promotion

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
            "moved": sorted({*record["moved"], *fields["moved"]}),
            "reverse": fields["reverse"],
        }
        if fields["accept_warnings"] and fields["begin"]:  # not those that appear while it runs
            rows = (row for row in self._rows if row["topic"] in rules)
            self._record["accepted"] = sorted(key for row in rows for key in risk_keys(row))

    async def _with_present_topics(self, record: Json) -> Json:
        mirror, text, step = self._mirror, self._fields["topic"], record.get("step")
        rules = await promotable(mirror.rule_store, mirror.reverser, self._source, text, self._rows)
        pending = {name for name, rule in rules.items() if not rule.promoted}
        if step in _AFTER_PROMOTION:
            # Its topics may have come back since, and a pattern may match new ones.
            is_over = step == Step.DONE and (record["reverse"] or not self._fields["reverse"])
            if pending.isdisjoint(record["topics"]) and not (pending and is_over):
                self._late = sorted(pending)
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
        return names | topics | {"groups": [], "moved": [], "step": None, "waiting": ""}

    async def plan(self) -> Json:
        """Return the record, what is left to do, and the `problems` that forbid beginning."""
        record, is_promoted = self._record, self._promoted == self._record["topics"]
        plan = MovePlan(self._mirror, record)
        if self._fields["step"] in _UNDOING:
            self._check_abort()
        elif not is_promoted:
            groups = await self._survey.groups()
            await plan.before_promotion(self._rows, groups, is_first=self._fields["begin"])
            plan.fields["problems"] += self._overlaps()
        else:
            if record["step"] not in _AFTER_PROMOTION:
                plan.after_promotion(await self._survey.groups())
            if record["reverse"]:
                await plan.before_reversal()
        plan.fields["notes"] += (f"{name} is new: cut it over by its name" for name in self._late)
        is_direct = self._source in self._mirror.clusters.logs
        return plan.fields | {"promoted": is_promoted, "is_direct": is_direct}

    async def enter(self, step: Step) -> Json:
        """Store a step, and carry it out if it is this region's."""
        record, mirror = self._record, self._mirror
        if step in _UNDOING:
            self._check_abort()
        elif step in _AFTER_PROMOTION and self._promoted != record["topics"]:
            raise InvalidChangeError("step", step.value, "the topics are not promoted yet")
        record |= {"step": step, "waiting": self._fields["waiting"][:WAITING_MAX]}
        if step == Step.ABORTED:  # another abort must not undo a later failover
            record["moved"] = []
        await mirror.journal.save_cutover(record)
        # Consumers may have come back to the source since their groups moved.
        if step in (Step.FENCE, Step.CONSUMERS, Step.ABORTING) and not self._promoted:
            return {"warnings": await self._return_groups()}
        if step == Step.GRANT and not record["waiting"]:
            await self._grant()
            return {"warnings": await self._fail_back_rules()}
        return {"warnings": []}

    async def _grant(self) -> None:
        plan = MovePlan(self._mirror, self._record)
        if not (target := await plan.policy(self._region)).is_enforced:
            return
        shortfall = await plan.shortfall(target)
        if shortfall.obstacles:
            raise InvalidChangeError("step", Step.GRANT.value, shortfall.obstacles[0])
        changes = self._mirror.clusters.changes(self._region)
        await changes.grant(shortfall.grants)
        if target.fence:  # the promotion only warns if it cannot lift it
            await changes.lift(await changes.fence_of(self._record["topics"]))

    async def _fail_back_rules(self) -> list[str]:
        """Take back the group patterns that a failover moved away, or new groups are not synced."""
        mirror, homes, source = self._mirror, self._mirror.homes, self._source
        failback = Choice(self._region, source=source, is_back=True)
        is_last = not any(
            row["partitions"] and row["target"] == row["topic"]
            for row in standby_topics(self._rows, source)
        )
        patterns = [
            home
            for home in failback.rules([], homes)
            if homes.is_rule(home.group)
            if is_last or any(matches(name, home.group) for name in self._record["groups"])
        ]
        if not patterns:
            return []
        groups_left = failback.rules(await self._survey.groups(), homes)
        is_silent = source in mirror.group_sync.remote.silent
        staying = [home for home in patterns if is_silent or groups_left.get(home)]
        await mirror.stored_homes.save(
            *(
                homes.moved(home.group, self._region, source)
                for home in patterns
                if home not in staying
            )
        )
        return [
            f"the rule {plain_name(home.group)} stays in {source} with its other groups, so new "
            f"groups in {self._region} are not synced: see `dwcp mirror failback --all`"
            for home in staying
        ]

    def _overlaps(self) -> Iterator[str]:
        topics = {*self._record["topics"]}
        for text, other in self._mirror.journal.cutovers(self._source).items():
            is_running = other["step"] not in (*ENDED, *_AFTER_PROMOTION)
            if is_running and text != self._record["topic"] and topics & {*other["topics"]}:
                yield f"the cutover of {text} has some of these topics: finish it, or --abort it"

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
        moved = [name for name in self._record["moved"] if homes.region_of(name) == self._region]
        async with self._mirror.log.consumer_groups() as kafka:
            active = await kafka.active()
        idle = (own_line(name) for name in moved if not active.get(name))
        await self._mirror.stored_homes.save(
            *(homes.moved(line, self._source, self._region) for line in idle)
        )
        text = f"has consumers in {self._region} and stays there: see `dwcp mirror failback`"
        return [f"group {name} {text}" for name in moved if active.get(name)]
