"""Same-named topics: a forced promotion takes them over, and a cutover brings them home."""

from collections.abc import Callable, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple

from dwcp.client.cutover import Cutover
from dwcp.client.recovery.groups import TakenGroups
from dwcp.client.recovery.record import Record, RegionNode
from dwcp.client.recovery.report import Outcome, PartReport, counted
from dwcp.client.stranded import DRY_RUN, Json
from schemas.errors import NodeError
from streams.federation.failovers import PartName, Stage
from streams.mirror.cutover.answers import TopicPromotion, read_promotion
from streams.mirror.cutover.plan import CHOOSE, Step
from streams.mirror.model.problems import Cause
from streams.mirror.rules.naming import RESERVED
from streams.mirror.stranded.model import Choice


async def mirrored_topics(node: RegionNode, source: str, target: str) -> list[Json]:
    """Return a node's rows of the users' topics that are, or were, mirrored in one direction."""
    if not (await node.mirror_rules())["sources"]:
        return []
    return [
        row
        for row in (await node.get("/mirror"))["topics"]
        if (row["from"], row["to"]) == (source, target)
        if row["partitions"] and not row["topic"].startswith(RESERVED)
    ]


async def _pattern_of_all(*nodes: RegionNode) -> str:
    """Where a rule is named `*`, that argument means the rule, without the topics it excludes."""
    rules = [rule for node in nodes for rule in (await node.mirror_rules())["rules"]]
    return "**" if any(rule["topic"] == "*" and rule.get("exclude") for rule in rules) else "*"


class TopicsFailover:
    """Promotes what is mirrored from the lost region. Earlier promotions are not its business."""

    def __init__(self, record: Record) -> None:
        self.report = PartReport()
        self.is_due = False
        self._record = record
        self._node = record.survivor
        self._order: Json = {"from": record.lost, "to": self._node.region, "force": True}

    async def plan(self) -> None:
        """See `PartMove`."""
        record, report = self._record, self.report
        rules = await self._node.mirror_rules()
        if not rules["sources"] and not record.is_open(PartName.TOPICS):
            return
        rows = await mirrored_topics(self._node, record.lost, self._node.region)
        same_named = {row["topic"] for row in rows if row["target"] == row["topic"]}
        if renamed := [row for row in rows if row["topic"] not in same_named]:
            names = ", ".join(row["target"] for row in renamed[:3]) + ", ..." * bool(renamed[3:])
            report.notes.append(f"mirror topics with another name need no promotion: {names}")
        recorded = await record.rows(PartName.TOPICS)
        self._order["topic"] = await _pattern_of_all(self._node)
        try:
            promotion = await self._promote(DRY_RUN)
        except NodeError as error:
            if error.status != HTTPStatus.BAD_REQUEST or same_named:
                raise
            return
        taken = promotion.get("taken", [])
        report.names = sorted({*recorded, *taken}.intersection(promotion["topics"]))
        if earlier := sorted({*promotion["topics"]} - {*report.names}):
            report.notes.append(
                f"promoted before this failover, so they stay: {', '.join(earlier)}"
            )
        if not report.names:
            return
        report.summary = counted(len(report.names), "topic")
        if not taken and record.stage(PartName.TOPICS) is Stage.TAKEN:
            report.outcome = Outcome.FINISHED_EARLIER
            return
        self._note(promotion)
        self.is_due = True

    async def run(self) -> None:
        """See `PartMove`."""
        names = self.report.names
        await self._record.save(PartName.TOPICS, Stage.TAKING, names, len(names))
        promotion = await self._promote("", only=names)
        self._note(promotion)
        self.report.notes += (*promotion["warnings"], *promotion["notes"])
        for topic, settings in promotion.get("restored", {}).items():
            values = ", ".join(f"{name}={value}" for name, value in settings.items())
            self.report.notes.append(f"{topic}: restored {values}")
        await self._record.advance(PartName.TOPICS, Stage.TAKEN)

    async def _promote(self, query: str, only: Sequence[str] = ()) -> TopicPromotion:
        order = self._order | {"only": [*only]}
        return read_promotion(await self._node.post("/mirror/promote" + query, order))

    def _note(self, promotion: TopicPromotion) -> None:
        names = {*self.report.names}
        self.report.at_risk = [t for t in promotion["problems"] if t.partition("/")[0] in names]
        unmeasured = {row["topic"] for row in promotion["not_copied"] if row["from_offset"] is None}
        named = {text.partition("/")[0] for text in self.report.at_risk}
        self.report.at_risk += (
            f"{name}: any records that were written in {self._record.lost} may be missing"
            for name in sorted(unmeasured.intersection(names) - named)
        )


class CutoverOptions(NamedTuple):
    """What the operator has said of the topics; `fields` are those of `POST /mirror/cutover`."""

    fields: Json
    stranded: Choice | None = None
    stranded_file: Path | None = None
    wait_s: float = 300.0
    is_dry_run: bool = False


class TopicsFailback:
    """Cuts the recorded topics over, with those of their groups that the failover has moved.

    Attributes:
        on_step: See `Cutover`.
        choose: Asks the operator what becomes of the stranded records, if one is there to ask.
    """

    def __init__(self, record: Record, home: RegionNode, options: CutoverOptions) -> None:
        self.report = PartReport()
        self.is_due = False
        self.on_step: Callable[[Step, Sequence[str]], None] = lambda *_: None
        self.choose: Callable[[PartReport], Choice | None] = lambda _: None
        self._record = record
        self._home = home
        self._options = options
        self._cutover: Cutover | None = None

    @property
    def groups(self) -> list[str]:
        """The groups that move only together with these topics."""
        return self.report.cutover.groups if self.report.cutover else []

    async def plan(self) -> None:
        """See `PartMove`."""
        record, report, options = self._record, self.report, self._options
        if record.stage(PartName.TOPICS) is Stage.RETURNED:
            report.outcome = Outcome.FINISHED_EARLIER
        if not record.is_open(PartName.TOPICS):
            return
        names = await record.rows(PartName.TOPICS)
        if record.stage(PartName.TOPICS) is not Stage.RETURNING and await self._are_home(names):
            report.summary = f"they are mirrored from {record.lost} already"
            self.is_due = True
            return
        pattern = await _pattern_of_all(self._home, record.survivor)
        direction = {"from": record.survivor.region, "to": record.lost}
        fields = options.fields | direction | {"topic": pattern, "only": names}
        fields["staying"] = await self._staying_groups(fields)
        cutover = Cutover(self._home.post, record.survivor.post, fields, options.stranded_file)
        cutover.on_step = self.on_step
        await cutover.prepare(options.stranded)
        if not options.is_dry_run:
            await cutover.await_transactions(options.wait_s)
        self._note(cutover)
        if cutover.report.problems == [CHOOSE] and (choice := self.choose(report)):
            await cutover.prepare(choice)
            self._note(cutover)
        problems = [*cutover.report.problems]
        if options.is_dry_run and problems == [CHOOSE]:  # it is there to show the choices
            report.notes.append(problems.pop())
        if others := sorted({*cutover.report.topics} - {*names}):
            problems.append(f"another cutover of {pattern} is unfinished, with {others[0]}")
        report.notes += (
            f"the group {name} stays: no failover moved it" for name in fields["staying"]
        )
        report.refuse(*problems)
        self._cutover = cutover
        self.is_due = not problems

    async def run(self) -> None:
        """See `PartMove`."""
        if (cutover := self._cutover) is not None:
            await self._record.advance(PartName.TOPICS, Stage.RETURNING)
            try:
                await cutover.run(self._options.wait_s)
            finally:
                self._note(cutover)
            outcome = cutover.report
            self.report.notes += outcome.warnings
            if outcome.step is not Step.DONE:
                stopped = f"stopped at the step `{outcome.step or Step.STANDBY}`"
                self.report.refuse(*outcome.problems, *outcome.waiting, stopped)
                return
            self.report.refuse(*outcome.problems)
        if not self.report.problems:
            await self._record.advance(PartName.TOPICS, Stage.RETURNED)

    async def _are_home(self, names: list[str]) -> bool:
        """The single commands may have brought them back, or the failover promoted none."""
        survivor = self._record.survivor
        rows = await mirrored_topics(survivor, self._record.lost, survivor.region)
        rules = (await survivor.mirror_rules())["rules"]
        promoted = {r["topic"] for r in rules if r["promoted"] and r["from"] == self._record.lost}
        standbys = {row["topic"] for row in rows if row["cause"] != Cause.PROMOTED}
        return standbys.difference(promoted).issuperset(names)

    async def _staying_groups(self, fields: Json) -> list[str]:
        plan = await self._home.post("/mirror/cutover" + DRY_RUN, fields | {"begin": True})
        taken = await TakenGroups.read(self._record)
        homes = await self._record.survivor.homes()
        return [name for name in plan["unmoved"] if not taken.has(name, homes)]

    def _note(self, cutover: Cutover) -> None:
        report, plan = self.report, cutover.report
        report.cutover = plan
        report.names = plan.topics
        report.summary = counted(len(plan.topics), "topic")
        if plan.groups:
            report.summary += f" with {counted(len(plan.groups), 'group')}"
        if plan.stranded is not None:
            report.counts = {"stranded": plan.stranded.records, "appended": plan.stranded.appended}
            report.file = plan.stranded.file
