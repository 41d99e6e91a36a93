"""Consumer groups and their rules: moved by force to the survivor, and exactly on the way home."""

import asyncio
import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final, Self

from dwcp.client.failover import ManyGroups
from dwcp.client.recovery.record import Record, RegionNode
from dwcp.client.recovery.report import Outcome, PartReport, counted
from dwcp.client.stranded import DRY_RUN, Json
from schemas.errors import NodeError
from streams.federation.failovers import PartName, Stage
from streams.mirror.groups.homes import Homes, matches, plain_name

_GROUP: Final = "group "
_RULE: Final = "rule "


@dataclass(slots=True)
class TakenGroups:
    """The groups and the lines of the rules that a failover has moved."""

    groups: set[str] = field(default_factory=set)
    rules: set[str] = field(default_factory=set)

    @classmethod
    async def read(cls, record: Record) -> Self:
        """Fetch them; raises NodeError."""
        rows = await record.rows(PartName.GROUPS)
        return cls(
            {row.removeprefix(_GROUP) for row in rows if row.startswith(_GROUP)},
            {row.removeprefix(_RULE) for row in rows if row.startswith(_RULE)},
        )

    def rows(self) -> list[str]:
        """Return them for the record."""
        return sorted([*(_GROUP + n for n in self.groups), *(_RULE + n for n in self.rules)])

    def has(self, group: str, homes: Homes) -> bool:
        """Tell whether a group was moved, or has appeared since under a rule that was.

        `homes` are the survivor's. A rule of its own for the group goes first.
        """
        if group in self.groups:
            return True
        home = homes.of(group)
        return matches(group, *self.rules) if home is None else home.group in self.rules


class _Mover:
    """Moves groups from one region to a node's."""

    def __init__(self, node: RegionNode, source: str, *, is_forced: bool) -> None:
        self._node = node
        self._fields = {"all": True, "from": source, "to": node.region, "force": is_forced}

    async def select(self, path: str = "/mirror/failover" + DRY_RUN) -> Json | None:
        """Return the node's selection; None if it has no such group or rule."""
        try:
            return await self._node.post(path, self._fields)
        except NodeError as error:
            is_off = error.answered_reason == "ModuleOff"
            if not is_off and error.status != HTTPStatus.BAD_REQUEST:
                raise
            if (await self._node.homes()).regions("*") & {self._fields["from"]} and DRY_RUN in path:
                raise
            return None

    async def move(self, selection: Json, wait_s: float, *, is_dry_run: bool) -> Json:
        """Return `ManyGroups.summary`."""

        async def ask(fields: Json, _is_dry_run: object) -> Json:
            path = "/mirror/failover" + DRY_RUN * is_dry_run
            return await self._node.post(path, self._fields | fields)

        many = ManyGroups(ask, selection, is_dry_run=is_dry_run)
        await many.run(asyncio.get_running_loop().time() + wait_s)
        return many.summary()


class GroupsFailover:
    """Moves the groups and rules that are at home in the lost region."""

    def __init__(self, record: Record, *, is_dry_run: bool) -> None:
        self.report = PartReport()
        self.is_due = False
        self._record = record
        self._mover = _Mover(record.survivor, record.lost, is_forced=True)
        self._is_dry_run = is_dry_run
        self._taken = TakenGroups()
        self._selection: Json | None = None

    async def plan(self) -> None:
        """See `PartMove`."""
        record, report = self._record, self.report
        taken = self._taken = await TakenGroups.read(record)
        selection = self._selection = await self._mover.select()
        names = _names(selection) if selection else []
        rules = [rule["rule"] for rule in selection["rules"]] if selection else []
        taken.groups.update(names)
        taken.rules.update(rules)
        if not (taken.groups or taken.rules):
            return
        report.names = sorted(taken.groups)
        report.summary = counted(len(taken.groups), "group")
        if taken.rules:
            report.summary += (
                f", and the rules for {', '.join(sorted(map(plain_name, taken.rules)))}"
            )
        if not (names or rules) and record.stage(PartName.GROUPS) is Stage.TAKEN:
            report.outcome = Outcome.FINISHED_EARLIER
            return
        if selection and self._is_dry_run:
            _note(report, await self._mover.move(selection, -math.inf, is_dry_run=True))
        elif names:
            report.at_risk = ["they continue at their synced offsets, and read later records again"]
        self.is_due = True

    async def run(self) -> None:
        """See `PartMove`."""
        taken = self._taken
        await self._record.save(PartName.GROUPS, Stage.TAKING, taken.rows(), len(taken.groups))
        if self._selection:
            _note(self.report, await self._mover.move(self._selection, -math.inf, is_dry_run=False))
        if not self.report.problems:
            await self._record.advance(PartName.GROUPS, Stage.TAKEN)


class GroupsFailback:
    """Moves the recorded groups that no cutover takes along, such as those of prefixed topics.

    Args:
        with_topics: Returns the groups that the cutover moves.
    """

    def __init__(
        self,
        record: Record,
        home: RegionNode,
        with_topics: Callable[[], Iterable[str]],
        wait_s: float,
    ) -> None:
        self.report = PartReport()
        self.is_due = False
        self._record = record
        self._home = home
        self._mover = _Mover(home, record.survivor.region, is_forced=False)
        self._with_topics = with_topics
        self._wait_s = wait_s
        self._taken = TakenGroups()

    async def plan(self) -> None:
        """See `PartMove`."""
        if self._record.stage(PartName.GROUPS) is Stage.RETURNED:
            self.report.outcome = Outcome.FINISHED_EARLIER
        if not self._record.is_open(PartName.GROUPS):
            return
        self._taken = await TakenGroups.read(self._record)
        names = _names(await self._select({*self._with_topics()}))
        self.report.names = sorted({*self._taken.groups, *names, *self._with_topics()})
        self.report.summary = counted(len(self.report.names), "group")
        if names:
            self.report.notes.append(f"to move without a cutover: {', '.join(names)}")
        self.is_due = True

    async def run(self) -> None:
        """See `PartMove`."""
        record, report = self._record, self.report
        await record.advance(PartName.GROUPS, Stage.RETURNING)
        is_held = record.is_open(PartName.TOPICS)
        if is_held and not self._with_topics():  # which groups read them is not known
            report.refuse("the groups wait for their topics")
            return
        selection = await self._select({*self._with_topics()} if is_held else set())
        _note(report, await self._mover.move(selection, self._wait_s, is_dry_run=False))
        if is_held:
            report.refuse("some groups wait for their topics")
        if report.problems:
            return
        # This moves only rules that a failover took from there, once no group holds them.
        selection = await self._mover.select("/mirror/failback") or {"rules": []}
        for rule in selection["rules"]:
            if rule["rule"] in self._taken.rules and not rule["moved"]:
                cause = rule["problem"] or f"{', '.join(rule['waits_for'])} must move first"
                report.refuse(f"the rule {rule['name']} stays: {cause}")
        report.refuse(*await self._absent())
        if not report.problems:
            await record.advance(PartName.GROUPS, Stage.RETURNED)

    async def _select(self, left_out: set[str]) -> Json:
        selection = await self._mover.select() or {"batches": []}
        homes = await self._record.survivor.homes()
        batches = (
            [name for name in batch if self._taken.has(name, homes) and name not in left_out]
            for batch in selection["batches"]
        )
        empty: Json = {"here": [], "rules": [], "left_out": []}
        return empty | {"to": self._home.region, "batches": [*filter(None, batches)]}

    async def _absent(self) -> list[str]:
        """A region that has just returned may not have heard yet that its groups have left."""
        home, survivor = self._home.region, self._record.survivor
        homes = await self._home.homes()
        known = {line.group: line for line in homes.all()}
        away = (await survivor.homes()).all()
        unheard = (
            plain_name(line.group)
            for line in away
            if line.region == survivor.region and line.before == home
            if plain_name(line.group) in self._taken.groups
            if homes.region_of(plain_name(line.group)) == home
            if line.group not in known or known[line.group].moves < line.moves
        )
        return [f"{home} has not heard yet that the group {name} has left it" for name in unheard]


def _names(selection: Json) -> list[str]:
    return [name for batch in selection["batches"] for name in batch]


def _note(report: PartReport, summary: Json) -> None:
    passed = [row for row in summary["reports"] if row["passes"]]
    report.at_risk = [text for row in passed for text in _risks(row)]
    report.notes += dict.fromkeys(text for row in passed for text in row["warnings"])
    report.notes += (f"{row['group']} is left out: {row['reason']}" for row in summary["left_out"])
    for row in summary["refused"]:
        report.refuse(*(_about(row["group"], text) for text in row["problems"]))
    stayed = (rule for rule in summary["rules"] if rule["problem"])
    report.refuse(*(f"the rule {rule['name']} stays: {rule['problem']}" for rule in stayed))


def _risks(row: Json) -> Iterator[str]:
    name = row["name"]
    yield from (_about(name, text) for text in row["problems"])
    if row["skipped"]:
        yield f"{name}: about {row['skipped']:,} records are skipped"
    elif row["may_repeat"] and not row["problems"]:
        yield f"{name}: up to {row['may_repeat']:,} records may be duplicated"


def _about(group: str, text: str) -> str:
    return f"{group}: {text.removeprefix(f'{group}: ')}"
