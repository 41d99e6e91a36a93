"""Saves, compares and appends the stranded records of a failback, and checks the result."""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from dwcp.client.stranded import DRY_RUN, Post, reconcile, reconcile_by_topic, save_stranded
from dwcp.client.topic_settings import restore_settings
from schemas.errors import NodeError
from streams.mirror.cutover.plan import Plan
from streams.mirror.cutover.report import Checked, Proof, Report, Stranded
from streams.mirror.stranded.model import Choice, Finding, Place, Reconciliation


class StrandedRecords:
    """For one command. Its methods add to the report, and raise NodeError or ConfigError.

    Args:
        home: Posts to the region that has come back; `survivor` to the other one.
        file: Where the records are saved, if anywhere.
        on_progress: Told a long job, how much of it is done, and how much there is.
    """

    def __init__(
        self,
        home: Post,
        survivor: Post | None,
        file: Path | None,
        on_progress: Callable[[str, int, int], None],
    ) -> None:
        self.proof = Proof()
        self._home = home
        self._survivor = survivor
        self._file = file
        self._on_progress = on_progress
        self._saved_ranges: list[object] = []
        self._forecast: dict[Place, Finding] = {}  # made behind the fence, before the appends
        self._appended: dict[Place, Finding] = {}

    async def save(self, plan: Plan, report: Report) -> None:
        """Write the file, unless it is current: a producer may have stranded more meanwhile."""
        stranded = report.stranded
        ranges: list[object] = [(d.tp, d.identity) for d in plan.divergences if d.records]
        if not ranges or stranded is None or self._file is None:
            return
        if stranded.file and ranges == self._saved_ranges:
            return
        on_progress = partial(self._on_progress, "saving stranded records")
        path = await save_stranded(self._home, plan, self._file, on_progress)
        if stranded.file and stranded.file != str(path):
            report.warn([f"what was stranded after the plan is saved in {path}"])
        stranded.file = str(path)
        self._saved_ranges = ranges

    async def compare(self, plan: Plan, report: Report, *, counts_keys: bool) -> list[Finding]:
        """Find out what the choice would do, or each choice if there is none yet."""
        request = Reconciliation(
            home=plan.target,
            choices=[plan.choice] if plan.choice else [Choice.REPLAY, Choice.SKIP],
            partitions=[
                d.model_copy(update={"counts_keys": counts_keys}) for d in plan.divergences
            ],
            moving=plan.groups,
        )
        try:
            findings = await self._ask_survivor(plan, "comparing", DRY_RUN, request)
            if plan.choice is None and _is_merge_worth_showing(plan, findings):
                request.choices = [Choice.REPLAY, Choice.MERGE, Choice.SKIP]
                findings = await self._ask_survivor(plan, "comparing", DRY_RUN, request)
        except NodeError as error:
            is_needed = plan.choice is not Choice.KEEP and any(
                d.may_differ for d in plan.divergences
            )
            text = f"{plan.source} could not compare the topics and groups: {error}"
            (report.problems if is_needed else report.notes).append(text)
            return []
        report.add_findings(plan, findings)
        return findings

    async def register_schemas(self, plan: Plan, report: Report) -> bool:
        """Return False if the registry refuses one, which must show before any client stops."""
        planned = report.stranded.partitions if report.stranded else []
        needing = {partition.place: partition for partition in planned if partition.needs_schemas}
        if not needing or plan.choice is Choice.KEEP or self._survivor is None:
            return True
        for partition in needing.values():
            partition.has_registered_schemas = True
        request = Reconciliation(
            home=plan.target,
            choices=[plan.choice or Choice.SKIP],
            partitions=[d for d in plan.divergences if d.place in needing],
        )
        on_progress = partial(self._on_progress, "registering schemas")
        try:
            await reconcile(self._survivor, "?only=schemas", request, on_progress)
        except NodeError as error:
            report.problems.append(f"{plan.source} could not register the schemas: {error}")
            return False
        return True

    async def compare_again(self, plan: Plan, report: Report) -> list[str]:
        """Add what was stranded until the clients stopped; returns the problems."""
        latest = Report.of(plan)
        if latest.stranded is None:
            return []
        findings = await self.compare(plan, latest, counts_keys=False)
        self._forecast = {finding.place: finding for finding in findings} | self._forecast
        first = report.stranded or Stranded(choice=latest.stranded.choice, records=0)
        report.stranded = first
        report.warn(first.extend(latest.stranded))
        return latest.problems

    async def append(self, plan: Plan, report: Report, query: str) -> list[Finding]:
        """Save the records, and have the survivor carry out the choice."""
        assert plan.choice is not None, "without one, the plan has a problem"
        await self.save(plan, report)
        differing = [divergence for divergence in plan.divergences if divergence.may_differ]
        request = Reconciliation(home=plan.target, choices=[plan.choice], partitions=differing)
        try:
            findings = await self._ask_survivor(plan, "appending", query, request)
        finally:
            topics = sorted({divergence.topic for divergence in differing})
            await restore_settings(self._survivor, report, topics)
        self._appended |= {finding.place: finding for finding in findings}
        if report.stranded is not None:
            self._check_appended(plan, report, report.stranded)
        return findings

    def check_duplicates(self, report: Report, group: str, count: int | None) -> None:
        """Compare what a moved group may read again with the plan."""
        text = f"group {group} may read {count or 'some'} records again"
        if self._forecast:
            outcomes = (o for finding in self._forecast.values() for o in finding.outcomes.values())
            planned = sum(o.groups[group].would_repeat for o in outcomes if group in o.groups)
            self.proof.duplicates[group] = Checked(planned=planned, actual=count)
            is_planned = count is not None and count <= planned
            text += ", which the plan includes" if is_planned else f", and the plan had {planned:,}"
        if count != 0:
            report.warn([text])

    def _check_appended(self, plan: Plan, report: Report, planned: Stranded) -> None:
        """Stop if stranded records are gone. Fewer are needed once their keys are rewritten."""
        done = [*self._appended.values()]
        planned.appended = sum(finding.appended for finding in done)
        outcomes = (outcome for p in planned.partitions for outcome in p.outcomes.values())
        promised = sum(outcome.appends for outcome in outcomes)
        self.proof.appends = Checked(planned=promised, actual=planned.appended)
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
                report.warn([f"{text}: its keys were written or compacted since"])
            else:
                raise NodeError(f"{text}: the others have expired since, and {saved}")

    async def _ask_survivor(
        self, plan: Plan, job: str, query: str, request: Reconciliation
    ) -> list[Finding]:
        if not request.partitions:
            return []
        if self._survivor is None:
            way = f"from {plan.target} to {plan.source}"
            raise NodeError(f"start the flow {way}, or name its node with --source-url")
        ask = partial(reconcile, self._survivor, query, on_progress=partial(self._on_progress, job))
        return await reconcile_by_topic(ask, plan, request)


def _is_merge_worth_showing(plan: Plan, findings: Sequence[Finding]) -> bool:
    """Only if it differs from a replay, and the survivor has read all that it depends on."""
    pairs = zip(plan.divergences, findings, strict=True)
    differs = any(f.rewritten_keys.count and not d.is_compacted for d, f in pairs)
    return differs and all(finding.are_keys_counted for finding in findings)
