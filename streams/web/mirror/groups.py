"""HTTP routes of consumer groups that change region.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /mirror/groups           every group that is carried: home, members, offsets, state;
                              ?group=PATTERN selects, ?check=true compares records too
POST /mirror/groups           carries a group, or a pattern of groups, from its home:
                              {"group": "billing", "home": "eu-west"}; also "regex", "exclude"
POST /mirror/groups/remove    carries it no more: {"group": "billing"}
POST /mirror/failover         lets a group be at home here: {"group": "billing"}; with
                              "force": true in spite of all problems; ?dry_run=true
                              looks only; for many groups see `streams.web.mirror.failover`
POST /mirror/failback         the same, for a group that was at home here before
GET  /mirror/moves            what the last of them did in this region
============================  ==========================================================
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any
from urllib.parse import urlencode

from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.mirror.cutover.coordinator import return_groups
from streams.mirror.groups.homes import Home, Homes, matches, plain_name
from streams.mirror.mirror import Mirror
from streams.mirror.model.group_rows import GroupOffsets, GroupRow, GroupSurvey
from streams.mirror.model.older_rows import read_failover_report, read_groups
from streams.mirror.offset_sync.reports import group_key, joined_groups, sync_state, unmatched_rules
from streams.mirror.offset_sync.selection import UNCHECKED_GROUPS, Choice
from streams.mirror.rules.patterns import Pattern
from streams.web.answers.failover import (
    GroupRuleAdded,
    GroupRulesRemoved,
    RecentFailovers,
    SyncedGroups,
)
from streams.web.mirror.cutover_fields import confirm_cutover
from streams.web.mirror.failover import Failover, Order
from streams.web.server.body import is_dry_run, read_fields
from streams.web.server.forwarding import FORWARDED, Forwarder


def surveyed_groups(
    answers: list[list[GroupOffsets]], silent: list[str], region: str
) -> list[GroupRow]:
    """Join the rows of a region's nodes and add each group's state; `silent` nodes gave none."""
    rows = joined_groups(answers, region)
    for row in rows:
        if silent:
            row["error"] = f"node {', '.join(silent)} of {region} does not answer"
        elif row.get("partition_count", 0) > len(row["partitions"]):
            row["error"] = row["error"] or "a rebalance is moving its partitions: try again"
    return [{**row, **sync_state(row, region)} for row in rows]


class GroupRoutes:
    """The routes.

    Args:
        mirror: The node's mirror.
        region: Its region.
        forwarder: Asks the region's other nodes.
    """

    def __init__(self, mirror: Mirror, region: str, forwarder: Forwarder) -> None:
        self._mirror = mirror
        self._region = region
        self._forwarder = forwarder

    def add_to(self, app: web.Application) -> None:
        """Add them to the node's web application."""
        app.router.add_get("/mirror/groups", self._show)
        app.router.add_post("/mirror/groups", self._add)
        app.router.add_post("/mirror/groups/remove", self._remove)
        app.router.add_post("/mirror/failover", self._fail_over)
        app.router.add_post("/mirror/failback", self._fail_back)
        app.router.add_get("/mirror/moves", self._moves)

    async def current_rows(self) -> list[GroupRow]:
        """Return all groups after a round of the sync on all nodes; raises LogError."""
        return (await self._survey(["*"], check=False))["groups"]

    async def _show(self, request: web.Request) -> web.Response:
        check = request.query.get("check") == "true"
        if FORWARDED in request.headers:
            patterns = request.query.getall("group", ["*"])
            commit = request.query.get("commit") == "true"
            rows = await self._own_rows(patterns, check=check, commit=commit)
            slots = sorted(self._mirror.slots)
            return web.json_response({"groups": rows, "slots": slots, "is_batch": True})
        homes = [home.described() for home in self._mirror.homes.all() if home.region]
        pattern = self._mirror.homes.rule_named(request.query.get("group", "*"))
        survey = await self._survey([pattern], check=check)
        rules = [home for home in self._mirror.homes.all() if matches(home.group, pattern)]
        silent_homes = self._mirror.group_sync.remote.silent
        unmatched = unmatched_rules(rules, map(group_key, survey["groups"]), silent_homes)
        answer: SyncedGroups = {
            "region": self._region,
            "homes": homes,
            **survey,
            "unmatched": unmatched,
        }
        return web.json_response(answer)

    async def _survey(
        self, patterns: Sequence[str], *, check: bool, commit: bool = False
    ) -> GroupSurvey:
        """Sync now on all nodes of the region; return their rows, and who did not answer."""
        ours = self._own_rows(patterns, check=check, commit=commit)
        query = urlencode({"group": patterns, "check": str(check).lower()}, doseq=True)
        others = self._forwarder.ask_mirrors(f"/mirror/groups?{query}" + "&commit=true" * commit)
        own_rows, (answers, silent) = await asyncio.gather(ours, others)
        if len(patterns) > 1 and not all("is_batch" in answer for answer in answers):
            remedy = f"a node of {self._region} is too old to move many groups: upgrade it first"
            raise InvalidChangeError("only", patterns, remedy)
        rows = surveyed_groups(
            [own_rows, *(read_groups(one["groups"]) for one in answers)], silent, self._region
        )
        slots = self._mirror.slots.union(*(answer.get("slots", ()) for answer in answers))
        return {"groups": rows, "slots": sorted(slots), "silent": silent}

    async def _own_rows(self, patterns: Sequence[str], **options: bool) -> list[GroupOffsets]:
        """Ask for all patterns at once, so that they share a round of the sync."""
        answers = await asyncio.gather(
            *(self._mirror.group_sync.rows(text, **options) for text in patterns)
        )
        return [*{group_key(row): row for rows in answers for row in rows}.values()]

    async def _add(self, request: web.Request) -> web.Response:
        fields = await self._fields(request, "group", "home", regex=False, exclude=[])
        pattern = Pattern(fields["group"], fields["regex"], (*fields["exclude"],))
        pattern.check("group")
        if fields["home"] not in self._mirror.regions:
            known = ", ".join(sorted(self._mirror.regions))
            raise InvalidChangeError("home", fields["home"], f"no such region; known: {known}")
        homes = await self._current_homes()
        group = homes.rule_named(pattern.text)
        home = homes.of(group)
        if home is not None and home.group == group and home.region != fields["home"]:
            remedy = f"it is at home in {home.region}: use `dwcp mirror failover`, or remove-group"
            raise InvalidChangeError("home", fields["home"], remedy)
        if pattern.regex or pattern.exclude:
            self._mirror.rule_store.require_current_nodes("group", pattern.text)
        added = homes.moved(str(pattern), fields["home"])
        await self._mirror.stored_homes.save(added)
        if home is not None and home.group == group != added.group:  # its options have changed
            await self._mirror.stored_homes.save(homes.removed(group, self._region))
        hints = pattern.hints()
        answer: GroupRuleAdded = {**added.to_json(), "warnings": list(hints)}
        return web.json_response(answer if hints else added.to_json())

    async def _remove(self, request: web.Request) -> web.Response:
        group = (await self._fields(request, "group"))["group"]
        homes = await self._current_homes()
        removed = homes.meant(homes.rule_named(group))
        await self._mirror.stored_homes.save(*(homes.removed(n, self._region) for n in removed))
        return web.json_response(
            GroupRulesRemoved(group=group, removed=removed, names=[*map(plain_name, removed)])
        )

    async def _fail_over(self, request: web.Request) -> web.Response:
        return await self._move(request, is_back=False)

    async def _fail_back(self, request: web.Request) -> web.Response:
        return await self._move(request, is_back=True)

    async def _move(self, request: web.Request, *, is_back: bool) -> web.Response:
        body = await read_fields(request, self._region)
        if is_many := "select" in body or "all" in body:
            defaults = {"select": "*", "all": False, "from": self._region, "only": []}
            fields = await self._fields(request, force=False, **defaults)
        else:
            fields = await self._fields(request, "group", force=False)
        await self._current_homes()
        order = Order(is_back, fields["force"], is_dry_run(request))
        failover = Failover(self._mirror, self._survey, order)
        if not is_many:
            return web.json_response(await failover.move_one(fields["group"]))
        choice, names = self._choice(body, is_back=is_back), fields["only"]
        if len(names) > UNCHECKED_GROUPS or not all(isinstance(n, str) and n for n in names):
            raise InvalidChangeError("only", names, f"give up to {UNCHECKED_GROUPS} group names")
        if "only" in body:
            await confirm_cutover(request, self._mirror)
            answer = await failover.move_batch(choice, [*dict.fromkeys(names)])
            moved = [report["name"] for report in answer["reports"] if report["moved"]]
            undo = partial(return_groups, self._mirror, choice.source, moved)
            await confirm_cutover(request, self._mirror, undo)
            return web.json_response(answer)
        return web.json_response(await failover.select(choice))

    def _choice(self, body: dict[str, Any], *, is_back: bool) -> Choice:
        if ("select" in body) == body.get("all", False):
            raise InvalidChangeError("all", body.get("all"), "give either select, or all as true")
        sources = {*self._mirror.regions, *self._mirror.federation()} - {self._region}
        if "from" in body and body["from"] not in sources:
            remedy = f"name the groups' present home; known: {', '.join(sorted(sources))}"
            raise InvalidChangeError("from", body["from"], remedy)
        return Choice(self._region, body.get("select", ""), body.get("from", ""), is_back)

    async def _moves(self, _: web.Request) -> web.Response:
        is_foreign = self._mirror.homes.is_foreign
        moves = [
            read_failover_report(report)
            for report in await self._mirror.stored_homes.moves()
            if not is_foreign(Home(report["group"], self._region, 1, report["from"]))
        ]
        return web.json_response(RecentFailovers(moves=moves))

    async def _current_homes(self) -> Homes:
        """A command must count on from the last move, which this node may not have read yet."""
        await self._mirror.stored_homes.read()
        return self._mirror.homes

    async def _fields(self, request: web.Request, *names: str, **others: object) -> dict[str, Any]:
        """Return what a body has to name, and may say, each of the type of its default."""
        found = others | await read_fields(request, self._region)
        expected = dict.fromkeys(names, str) | {name: type(one) for name, one in others.items()}
        for name, value in found.items():
            if name not in expected:
                raise InvalidChangeError(name, value, f"known are {', '.join(expected)}")
        for name, kind in expected.items():
            if not isinstance(found.get(name), kind) or found[name] == "":
                raise InvalidChangeError(name, found.get(name), f"a {kind.__name__} is needed")
        return found
