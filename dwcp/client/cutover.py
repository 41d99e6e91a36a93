"""Carries out the steps that `streams.mirror.cutover.plan` names, by requests to both regions."""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from dwcp.client.failover import POLL_S, ManyGroups
from dwcp.client.handover import SourceRecord, is_unavailable
from dwcp.client.stranded import Json, Post, reconcile, reconcile_by_topic, save_stranded
from schemas.errors import ConfigError, NodeError
from streams.mirror.cutover.answers import StepAnswer, TableProof
from streams.mirror.cutover.commit_markers import marker_notes
from streams.mirror.cutover.plan import (
    AFTER_PROMOTION,
    UNDOING,
    VISIBLE,
    HandoverAction,
    Next,
    Plan,
    Step,
    first_step,
    next_step,
)
from streams.mirror.cutover.promotion import acl_warning
from streams.mirror.cutover.report import Checked, Proof, Report, Stranded, unequal_tables
from streams.mirror.model.problems import Cause
from streams.mirror.model.readiness_rows import AclRow
from streams.mirror.model.setting_changes import SettingChange
from streams.mirror.offset_sync.selection import BATCH_GROUPS
from streams.mirror.stranded.model import Choice, Finding, Place, Reconciliation

NOTE_S: Final = 15.0  # between notes of what a step waits for; each is audited
REVERSED_AT_ONCE: Final = 25  # topics; each takes several round trips, and a request has 60 s
_DRY: Final = "?dry_run=true"


class Cutover:
    """One command: `prepare`, then `run`; or `abort`. They raise NodeError or ConfigError.

    Args:
        target: Posts to a node of the target region; `source` to one of the source, if any.
        fields: Those of `POST /mirror/cutover`.
        stranded_file: Where a failback saves its stranded records.

    Attributes:
        report: The first plan, and what has become of it.
        on_step: Told each step, and what it waits for.
        on_progress: Told a long job, how much of it is done, and how much there is.
    """

    report: Report
    _plan: Plan

    def __init__(
        self, target: Post, source: Post | None, fields: Json, stranded_file: Path | None = None
    ) -> None:
        self.on_step: Callable[[Step, Sequence[str]], None] = lambda *_: None
        self.on_progress: Callable[[str, int, int], None] = lambda *_: None
        self._target = target
        self._source = source
        self._record = SourceRecord(source)
        self._fields: Json = fields | {"begin": True}
        self._stranded_file = stranded_file
        self._saved: list[object] = []
        self._proof = Proof()
        self._forecast: dict[Place, Finding] = {}  # made behind the fence, before the appends
        self._appended: dict[Place, Finding] = {}
        self._noted_s = -math.inf
        # Each returns what it has to wait for.
        self._actions: dict[Step, Callable[[], Awaitable[list[str]]]] = {
            Step.STANDBY: self._mirror_back,
            Step.FENCE: self._fence,
            Step.DRAIN: self._drain,
            Step.RECONCILE: self._reconcile,
            Step.GROUPS: self._move_groups,
            Step.PROMOTE: self._promote,
            Step.GRANT: self._grant,
            Step.REVERSE: self._reverse,
        }

    @property
    def result(self) -> Json:
        """The report as JSON values."""
        return self.report.model_dump(mode="json")

    async def prepare(self, choice: Choice | None = None) -> None:
        """Fetch the plan, and add what only the source knows; changes no cluster."""
        self._fields |= {"stranded": choice} if choice else {}
        await self._load()
        plan, report = self._plan, self.report
        if plan.fence:
            try:
                await self._change_fence(_DRY)
            except NodeError as error:
                report.problems.append(f"in {plan.source}: {error}")
        if plan.divergences:
            if plan.choice is not Choice.KEEP:
                await self._save_stranded()
            await self._compare(report, counts_keys=True)
        if plan.reverse and self._source is None:
            report.notes.append(self._not_reversed())
        await self._preview_settings()
        report.ok = not report.problems

    async def await_transactions(self, wait_s: float) -> None:
        """Wait for those that were open when the target was lost, and prepare again."""
        if not self._plan.open_in_target:
            return
        self.on_step(Step.STANDBY, self._plan.open_in_target)
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + wait_s
        while self._plan.open_in_target and clock() < deadline_s:
            await asyncio.sleep(POLL_S)
            self._plan = await self._fetch()
        await self.prepare()

    async def run(self, wait_s: float) -> None:
        """Go as far as possible; `report` says whether that was the end."""
        self.report.ok = False
        self.report.proof = self._proof if self._plan.failback else None
        try:
            await self._run(asyncio.get_running_loop().time() + wait_s)
        except NodeError as error:
            if not self._fields["begin"]:
                await self._end_with(error)
            raise

    async def abort(self, *, is_dry_run: bool) -> None:
        """Remove the fence, and return the groups. Without the target, the source does it alone."""
        try:
            await self._load(step=Step.ABORTING)
        except NodeError as error:
            if not is_unavailable(error) or "to" not in self._fields:
                raise
            await self._abort_alone(error, is_dry_run=is_dry_run)
            return
        await self._lift(_DRY)
        if not is_dry_run:
            await self._enter(Step.ABORTING)
            await self._restore_settings(self._plan.failback)
            await self._lift()
            await self._record.end(self._plan)
            await self._enter(Step.ABORTED)
        self.report.ok = True

    async def _abort_alone(self, cause: NodeError, *, is_dry_run: bool) -> None:
        target = self._fields["to"]
        try:
            answer = await self._record.abort(target, self._fields["topic"], _DRY * is_dry_run)
        except NodeError as error:
            text = f"{target} does not answer, and the source cannot abort alone: {error}"
            raise NodeError(text, status=error.status) from cause
        self.report = Report.of(Plan.model_validate(self._fields | answer.model_dump()))
        self.report.step = None if is_dry_run else Step.ABORTED
        self.report.lifted = answer.lifted
        self.report.warnings = [
            f"{target} does not answer: when it is back, repeat the cutover or this abort",
            *answer.warnings,
        ]
        self.report.ok = True

    async def _run(self, deadline_s: float) -> None:
        clock, report = asyncio.get_running_loop().time, self.report
        if self._plan.step not in AFTER_PROMOTION:
            self._warn(await self._record.probe(self._plan))
            # The target must insist on the handover before the source relies on it.
            await self._enter(first_step(self._plan))
            await self._record.begin(self._plan)
        while (stop := await self._round()).waiting:
            is_over = clock() >= deadline_s or stop.step is Step.REVERSE  # which has waited itself
            is_new = stop.step != report.step or not report.waiting
            if is_over or is_new or clock() - self._noted_s >= NOTE_S:
                await self._enter(*stop)
            if is_over:
                return
            await asyncio.sleep(POLL_S)
        self._fields["reverse"] = report.reversed
        await self._enter(Step.DONE)
        if report.reversed:
            await self._record.end(self._plan)
        report.ok = not report.problems

    async def _round(self) -> Next:
        """Carry out steps until one has to wait, or all are done."""
        await self._refresh()
        finished: set[Step] = set()
        while True:
            step, waiting = next_step(self._plan, finished)
            if step is not Step.DONE and not waiting:
                waiting = await self._actions[step]()
            if step is Step.DONE or waiting:
                # A refused promotion is not in flight, so it must not hold up an abort.
                return Next(Step.DRAIN if step is Step.PROMOTE else step, waiting)
            finished.add(step)
            # Stray writes are looked for once the mirror back is idle.
            if step in VISIBLE or (step is Step.DRAIN and self._plan.failback):
                await self._refresh()

    async def _mirror_back(self) -> list[str]:
        plan, problems = self._plan, list[str]()
        for topics in _portions(plan.unreversed, REVERSED_AT_ONCE):
            force = all(plan.accepts(name, Cause.RECORDS_SKIPPED) for name in topics)
            answer = await self._target("/mirror/reverse", self._order(topics) | {"force": force})
            problems += [] if answer["reversed"] else answer["problems"]
            self._warn_of_unplanned(answer, topics)
        for name in plan.overrun:
            await self._target(
                "/mirror/resume", {"from": plan.source, "topic": name, "at": "earliest"}
            )
        return problems

    async def _fence(self) -> list[str]:
        await self._reach(Step.FENCE)
        await self._record.confirm(self._plan)
        await self._change_fence(self._unless_aborted())
        await self._record.confirm(self._plan)  # an abort may have overtaken the fence
        return []

    async def _drain(self) -> list[str]:
        await self._reach(Step.DRAIN)
        answer = await self._target("/mirror/promote" + _DRY, self._order(self._plan.topics))
        return [*answer["problems"]]

    async def _reconcile(self) -> list[str]:
        await self._record.confirm(self._plan)
        await self._enter(Step.RECONCILE)  # which stores the stray writes so far
        await self._refresh()
        plan = self._plan
        if problems := plan.problems or await self._plan_again():
            return problems
        assert plan.choice is not None, "without one, the plan has a problem"
        await self._save_stranded()
        differing = [divergence for divergence in plan.divergences if divergence.may_differ]
        request = Reconciliation(home=plan.target, choices=[plan.choice], partitions=differing)
        try:
            findings = await self._ask_survivor("appending", self._unless_aborted(), request)
        finally:
            await self._restore_settings(sorted({divergence.topic for divergence in differing}))
        self._appended |= {finding.place: finding for finding in findings}
        if self.report.stranded is not None:
            self._check_appended(self.report.stranded)
        if any(finding.appended for finding in findings) and (waiting := await self._drain()):
            return waiting
        unequal = unequal_tables(plan.choice, findings)
        self._warn([*unequal.values()])
        await self._enter(Step.RECONCILE, reconciled=True, unequal=[*unequal])
        return []

    async def _plan_again(self) -> list[str]:
        """Compare now that the clients have stopped, and report what was stranded meanwhile."""
        latest = Report.of(self._plan)
        if latest.stranded is None:
            return []
        findings = await self._compare(latest, counts_keys=False)
        self._forecast = {finding.place: finding for finding in findings} | self._forecast
        first = self.report.stranded or Stranded(choice=latest.stranded.choice, records=0)
        self.report.stranded = first
        self._warn(first.extend(latest.stranded))
        return latest.problems

    async def _move_groups(self) -> list[str]:
        async def ask(fields: Json, _is_dry_run: object) -> Json:
            choice = {"select": "*", "from": self._plan.source}
            return await self._target("/mirror/failover" + self._unless_aborted(), choice | fields)

        names = self._fields["moved"] = self._plan.unmoved  # an abort must know of them
        await self._record.confirm(self._plan)
        if not {*names} <= {*self._plan.moved}:
            await self._enter(Step.GROUPS)
        batches = [*_portions(names, BATCH_GROUPS)]
        many = ManyGroups(ask, {"batches": batches, "here": [], "rules": []}, is_dry_run=False)
        await many.run(deadline_s=-math.inf)
        for name, report in many.reports.items():
            if report["moved"]:
                self._check_duplicates(name, report["may_repeat"])
            self._warn(report["warnings"] if report["moved"] else ())
        return [text for r in many.reports.values() if not r["moved"] for text in r["problems"]]

    async def _promote(self) -> list[str]:
        await self._reach(Step.PROMOTE)
        await self._record.confirm(self._plan, HandoverAction.HAND_OVER)
        path = "/mirror/promote" + self._unless_aborted()
        answer = await self._target(path, self._order(self._plan.topics))
        if not answer["promoted"]:
            return [*answer["problems"]]
        self.report.promoted = True
        self.report.problems += (f"after the promotion: {text}" for text in answer["problems"])
        self._warn([*answer["warnings"], *answer["notes"]])
        return []

    async def _grant(self) -> list[str]:
        await self._enter(Step.GRANT)
        return []

    async def _reverse(self) -> list[str]:
        plan, report = self._plan, self.report
        if self._source is None:
            self._warn([self._not_reversed()])
            return []
        refusals, held_up = [], []
        for topics in _portions(plan.topics, REVERSED_AT_ONCE):
            await self._enter(Step.REVERSE)
            order = self._order(topics) | {"from": plan.target, "to": plan.source}
            answer = await self._source("/mirror/reverse" + self._unless_aborted(), order)
            self._warn_of_unplanned(answer, {*topics} - {*plan.failback})
            report.unreplicated += answer["unreplicated"]
            refusals += answer["problems"]
            held_up += answer.get("held_up", ())  # 0.3.0 only warns
            self._warn([text for text in answer["warnings"] if text not in held_up])
        report.problems += (
            f"{row['topic']}/{row['partition']}: {row['records']:,} records from offset "
            f"{row['from_offset']} on passed the fence, and are only in {plan.source}"
            for row in report.unreplicated
        )
        if refusals:
            held_up += [*refusals, "see `dwcp mirror reverse --force`"]
        report.reversed = not held_up
        return held_up

    async def _preview_settings(self) -> None:
        """Add what the last step does to the originals. A failback's are in its plan already."""
        plan = self._plan
        report = self.report
        if plan.unreversed and plan.settings is None:
            report.notes.append(
                f"{plan.target} runs a release before 0.5.0, which may copy a shorter retention "
                "to its topics, and so delete records: upgrade it first"
            )
        if not plan.reverse or self._source is None:
            return
        try:
            for topics in _portions(sorted({*plan.topics} - {*plan.failback}), REVERSED_AT_ONCE):
                kept = sorted({*topics} & {*plan.keep_retention})
                fields = {"from": plan.target, "topics": topics, "keep_retention": kept}
                answer = await self._source(f"/mirror/reverse{_DRY}&show=settings", fields)
                report.settings += map(SettingChange.model_validate, answer["settings"])
                report.notes += answer["warnings"]
        except NodeError as error:
            report.notes.append(f"the changes to settings in {plan.source} are unknown: {error}")

    def _warn_of_unplanned(self, reversal: Json, topics: Collection[str]) -> None:
        changes = {*map(SettingChange.model_validate, reversal.get("settings", ()))}
        unplanned = changes - {*self.report.settings}
        self._warn(sorted(f"not in the plan: {c}" for c in unplanned if c.topic in topics))

    async def _restore_settings(self, topics: list[str]) -> None:
        """End the overrides that appending needs in the survivor, even a killed command's."""
        if self._source is None or not topics:
            return
        try:
            fields = {"from": self._plan.target, "topics": topics}
            self._warn((await self._source("/mirror/settings/undo", fields))["warnings"])
        except NodeError as error:
            if error.status != HTTPStatus.NOT_FOUND:  # release 0.4.0 overrides nothing
                self._warn(
                    [f"timestamp settings may be overridden in {self._plan.source}: {error}"]
                )

    def _check_appended(self, planned: Stranded) -> None:
        """Stop if stranded records are gone. Fewer are needed once their keys are rewritten."""
        plan = self._plan
        done = [*self._appended.values()]
        planned.appended = sum(finding.appended for finding in done)
        outcomes = (outcome for p in planned.partitions for outcome in p.outcomes.values())
        promised = sum(outcome.appends for outcome in outcomes)
        self._proof.appends = Checked(planned=promised, actual=planned.appended)
        starts = {partition.place: partition.from_offset for partition in planned.partitions}
        shortfalls = planned.shortfalls(done)
        saved = f"they are saved in {planned.file}" if planned.file else "they were not saved"
        pending = {divergence.place: divergence for divergence in plan.divergences}
        for place, text in shortfalls.items():
            divergence = pending.get(place)
            if divergence is None and place in self._appended:  # checked in an earlier round
                continue
            choice = planned.topics.get(place[0], Choice.SKIP)
            is_by_key = divergence and (divergence.is_compacted or choice is Choice.MERGE)
            is_whole = divergence and divergence.from_offset == starts[place]
            if choice is Choice.SKIP or (is_by_key and is_whole):
                self._warn([f"{text}: its keys were written or compacted since"])
            else:
                raise NodeError(f"{text}: the others have expired since, and {saved}")

    def _check_duplicates(self, group: str, count: int | None) -> None:
        text = f"group {group} may read {count or 'some'} records again"
        if self._forecast:
            outcomes = (o for finding in self._forecast.values() for o in finding.outcomes.values())
            planned = sum(o.groups[group].would_repeat for o in outcomes if group in o.groups)
            self._proof.duplicates[group] = Checked(planned=planned, actual=count)
            text += f", and the plan had {planned:,}"
        if count != 0:
            self._warn([text])

    def _check_tables(self, tables: TableProof) -> None:
        self._proof.tables = tables
        accept = f"{self._plan.source} is not ready until `dwcp mirror resume` accepts that"
        self._warn([f"{name}: the tables differ, so {accept}" for name in tables.different])
        self._warn(
            [
                f"{name}: the tables were not compared ({why}), so {accept}"
                for name, why in tables.unknown.items()
            ]
        )

    async def _save_stranded(self) -> None:
        """A producer in the old region may have stranded more since the first plan."""
        plan, stranded = self._plan, self.report.stranded
        ranges: list[object] = [(d.tp, d.identity) for d in plan.divergences if d.records]
        if (
            ranges
            and stranded
            and self._stranded_file
            and (ranges != self._saved or not stranded.file)
        ):
            on_progress = partial(self.on_progress, "saving stranded records")
            path = await save_stranded(self._target, plan, self._stranded_file, on_progress)
            if stranded.file and stranded.file != str(path):
                self._warn([f"what was stranded after the plan is saved in {path}"])
            stranded.file = str(path)
            self._saved = ranges

    async def _compare(self, report: Report, *, counts_keys: bool) -> list[Finding]:
        plan = self._plan
        request = Reconciliation(
            home=plan.target,
            choices=[plan.choice] if plan.choice else [Choice.REPLAY, Choice.SKIP],
            partitions=[
                d.model_copy(update={"counts_keys": counts_keys}) for d in plan.divergences
            ],
            moving=plan.groups,
        )
        try:
            findings = await self._ask_survivor("comparing", _DRY, request)
            if plan.choice is None and _is_merge_worth_showing(plan, findings):
                request.choices = [Choice.REPLAY, Choice.MERGE, Choice.SKIP]
                findings = await self._ask_survivor("comparing", _DRY, request)
        except NodeError as error:
            is_needed = plan.choice is not Choice.KEEP and any(
                d.may_differ for d in plan.divergences
            )
            text = f"{plan.source} could not compare the topics and groups: {error}"
            (report.problems if is_needed else report.notes).append(text)
            return []
        report.add_findings(plan, findings)
        return findings

    async def _ask_survivor(self, job: str, query: str, request: Reconciliation) -> list[Finding]:
        if not request.partitions:
            return []
        if self._source is None:
            way = f"from {self._plan.target} to {self._plan.source}"
            raise NodeError(f"start the flow {way}, or name its node with --source-url")
        ask = partial(reconcile, self._source, query, on_progress=partial(self.on_progress, job))
        return await reconcile_by_topic(ask, self._plan, request)

    async def _end_with(self, error: NodeError) -> None:
        """Note an error for the console. After an abort, undo what an older node allowed."""
        is_aborted = self._record.is_aborted
        # Without the handover no promotion is in flight, so it must not hold up the abort.
        step = Step.DRAIN if is_aborted else self.report.step
        try:
            await self._enter(step or Step.FENCE, [str(error)])
        except NodeError:
            with contextlib.suppress(NodeError):  # the caller reports the first error
                is_aborted = (await self._fetch(step=Step.ABORTING)).step in UNDOING
        if is_aborted:
            await self.abort(is_dry_run=False)
            self.report.ok = False

    async def _lift(self, query: str = "") -> None:
        try:
            self.report.lifted = await self._change_fence(query, lift=True)
        except NodeError as error:
            self.report.lifted = []
            if "*" not in self._plan.ignore:
                raise
            self._warn([f"if there is a fence, it stays: {error}"])

    async def _change_fence(self, query: str, *, lift: bool = False) -> list[AclRow]:
        plan = self._plan
        post = self._target if plan.is_direct or self._source is None else self._source
        fields = plan.model_dump(include={"producers", "ignore", "open", "closed"})
        fields |= {"region": plan.source, "topics": plan.fenced if lift else plan.topics}
        return [*(await post("/mirror/fence" + query, fields | {"lift": lift}))["acls"]]

    async def _fetch(self, **fields: Any) -> Plan:
        answer = await self._target("/mirror/cutover" + _DRY, self._fields | fields)
        return Plan.model_validate(answer)

    async def _load(self, **fields: Any) -> None:
        self._plan = await self._fetch(**fields)
        self.report = Report.of(self._plan)
        if self._source is None and not self._plan.is_direct:
            remedy = f"name a node of {self._plan.source}: only it can change that region"
            raise ConfigError("--source-url", None, remedy)

    async def _refresh(self) -> None:
        plan = self._plan = await self._fetch()
        if (plan.topics, plan.groups) != (self.report.topics, self.report.groups):
            self.report.topics, self.report.groups = plan.topics, plan.groups
            await self._enter(first_step(plan))  # an abort must know of them before they change
            await self._refresh()  # that step returns the groups that had moved

    def _order(self, topics: list[str]) -> Json:
        plan = self._plan
        return {"from": plan.source, "to": plan.target, "topic": plan.topic, "only": topics}

    def _unless_aborted(self) -> str:
        """Name the cutover in a query string, which nodes of 0.3.0 ignore."""
        plan = self._plan
        return "?" + urlencode({"cutover": f"{plan.source}/{plan.target}/{plan.topic}"})

    def _not_reversed(self) -> str:
        source, target = self._plan.source, self._plan.target
        return (
            f"no flow from {target} to {source} was found, so {source} is no standby: start that "
            "flow after the promotion, and repeat this command (--source-url names its node)"
        )

    def _warn(self, texts: Sequence[str]) -> None:
        settled = {*self.report.warnings, acl_warning(self._plan.target)}  # the grant sees to it
        if self._plan.failback:  # the forced promotion has said it, and it names no topic
            settled.update(marker_notes([""]))
        self.report.warnings += (text for text in texts if text not in settled)

    async def _reach(self, step: Step) -> None:
        """Enter a step, unless an earlier round has got that far."""
        if step.follows(self.report.step):
            await self._enter(step)

    async def _enter(self, step: Step, waiting: Sequence[str] = (), **fields: Any) -> None:
        more = f" (and {len(waiting) - 1:,} more)" if len(waiting) > 1 else ""
        note = {"step": step, "waiting": "".join(waiting[:1]) + more, "groups": self._plan.groups}
        if waiting or self._fields["begin"] or step is not self.report.step:
            self.on_step(step, waiting)
        self.report.step, self.report.waiting = step, [*waiting]
        body = self._fields | note | fields
        query = "?handover=true" if self._record.is_kept else ""  # older nodes refuse a new field
        answer = StepAnswer.model_validate(await self._target("/mirror/cutover" + query, body))
        self._warn(answer.warnings)
        if answer.tables is not None:
            self._check_tables(answer.tables)
        self._fields["begin"] = False
        self._noted_s = asyncio.get_running_loop().time()


def _is_merge_worth_showing(plan: Plan, findings: Sequence[Finding]) -> bool:
    """Only if it differs from a replay, and the survivor has read all that it depends on."""
    pairs = zip(plan.divergences, findings, strict=True)
    differs = any(f.rewritten_keys.count and not d.is_compacted for d, f in pairs)
    return differs and all(finding.are_keys_counted for finding in findings)


def _portions(names: list[str], size: int) -> Iterator[list[str]]:
    return (names[first : first + size] for first in range(0, len(names), size))
