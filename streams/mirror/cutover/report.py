"""What `dwcp mirror cutover` reports: its first plan, and what has become of it. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from pydantic import BaseModel, Field

from connectors.log import TopicPartition
from streams.mirror.cutover.plan import ANYWAY, Plan, Step
from streams.mirror.model.problems import Cause
from streams.mirror.model.readiness_rows import AclRow
from streams.mirror.model.setting_changes import SettingChange
from streams.mirror.stranded.model import Choice, Divergence, Finding, GroupEffect, Keys, Outcome

KEYS_NAMED: Final = 20  # in one line


class StrandedPartition(Finding):
    """A finding, with the offsets at home."""

    from_offset: int
    to_offset: int
    records: int


class Totals(BaseModel):
    """What one choice does to all partitions."""

    appends: int
    unknown_keys: int
    groups: dict[str, GroupEffect]
    problems: list[str] = []


class Stranded(BaseModel):
    """The part of a report that only a failback has.

    Attributes:
        file: Where the stranded records were saved.
        partitions: Those that may differ.
    """

    choice: Choice | None
    records: int
    file: str | None = None
    appended: int = 0
    partitions: list[StrandedPartition] = []
    choices: dict[Choice, Totals] = {}

    def shortfalls(self, choice: Choice, done: Iterable[Finding]) -> dict[TopicPartition, str]:
        """Say in which partitions fewer records were appended than this plan has announced."""
        appended = {(finding.topic, finding.partition): finding.appended for finding in done}
        texts = {}
        for planned in self.partitions:
            tp = (planned.topic, planned.partition)
            promised = planned.outcomes.get(choice, Outcome()).appends
            if (count := appended.get(tp, 0)) < promised:
                texts[tp] = (
                    f"{_name(planned)}: the plan had {promised:,} records to append, and "
                    f"{count:,} were appended"
                )
        return texts


class Report(BaseModel, validate_by_name=True, serialize_by_alias=True):
    """The command's JSON.

    Attributes:
        unreplicated: Records that passed the fence, as `dwcp mirror reverse` lists them.
        lifted: The ACLs that an abort has removed.
        settings: What mirroring back does to the settings of the original topics.
    """

    source: str = Field(alias="from")
    target: str = Field(alias="to")
    topic: str
    topics: list[str]
    groups: list[str]
    failback: list[str]
    step: Step | None
    promoted: bool
    fence: list[AclRow]
    grants: list[AclRow]
    problems: list[str]
    notes: list[str]
    target_fence: list[AclRow] = []
    stranded: Stranded | None = None
    settings: list[SettingChange] = []
    reversed: bool = False
    waiting: list[str] = []
    warnings: list[str] = []
    unreplicated: list[dict[str, Any]] = []
    lifted: list[AclRow] = []
    ok: bool = False

    @classmethod
    def of(cls, plan: Plan) -> "Report":
        """Begin a report."""
        report = cls.model_validate(plan.model_dump(exclude={"stranded", "waiting", "settings"}))
        report.settings = sorted(plan.settings or (), key=lambda change: change.topic)
        if plan.divergences:
            records = sum(divergence.records for divergence in plan.divergences)
            report.stranded = Stranded(choice=plan.choice, records=records)
        return report

    def add_findings(self, plan: Plan, findings: Sequence[Finding]) -> None:
        """Take the survivor's comparison of each of the plan's divergences."""
        assert self.stranded is not None, "the plan has divergences"
        pairs = zip(plan.divergences, findings, strict=True)
        self.stranded.partitions = [_partition(*pair) for pair in pairs if pair[0].may_differ]
        self.stranded.appended = sum(finding.appended for finding in findings)
        self.stranded.choices = {
            choice: _totals([finding.outcomes[choice] for finding in findings])
            for choice in findings[0].outcomes
        }
        for choice, totals in self.stranded.choices.items():
            totals.problems = [*_problems(plan, choice, findings)]
        if plan.choice is not None:
            self.problems += self.stranded.choices[plan.choice].problems


def unequal_tables(choice: Choice, findings: Iterable[Finding]) -> dict[str, str]:
    """Say by partition which keys a choice leaves different."""
    texts = {}
    for finding in findings:
        name, keys = _name(finding), finding.outcomes[choice].unknown_keys
        if keys.count:
            texts[name] = (
                f"{name}: nothing is written for {key_list(keys)}, because it is unknown which "
                "region has the newer value: write them again after the cutover"
            )
        elif finding.is_partial:
            texts[name] = f"{name} has too many keys to compare, and tombstones may have expired"
    return texts


def key_list(keys: Keys) -> str:
    """Name keys in a line of text."""
    names = ", ".join(keys.first[:KEYS_NAMED]) + ", ..." * (keys.count > KEYS_NAMED)
    return f"{keys.count:,} key{'s' * (keys.count != 1)} ({names})"


def _partition(divergence: Divergence, finding: Finding) -> StrandedPartition:
    return StrandedPartition.model_validate(dict(divergence) | dict(finding))


def _totals(outcomes: Sequence[Outcome]) -> Totals:
    groups = defaultdict[str, GroupEffect](GroupEffect)
    for outcome in outcomes:
        for group, effect in outcome.groups.items():
            groups[group] += effect
    return Totals(
        appends=sum(outcome.appends for outcome in outcomes),
        unknown_keys=sum(outcome.unknown_keys.count for outcome in outcomes),
        groups=dict(sorted(groups.items())),
    )


def _problems(plan: Plan, choice: Choice, findings: Sequence[Finding]) -> Iterator[str]:
    for finding in findings:
        texts = finding.outcomes[choice].problems
        yield from (f"{_name(finding)} in {plan.source}: {text}" for text in texts)
    choose = "add --stranded replay or skip"
    unaccepted = [f for f in findings if not plan.accepts(f.topic, Cause.UNREPLICATED_RECORDS)]
    for finding in unaccepted if choice is Choice.KEEP else ():
        if (keys := finding.differing_keys).count:
            yield f"{_name(finding)}: the tables differ in {key_list(keys)}: {choose}; {ANYWAY}"
    for group, effect in _totals([f.outcomes[choice] for f in unaccepted]).groups.items():
        if effect.outage:
            sync = f"sync it with `dwcp mirror add-group --home {plan.source}`"
            yield (
                f"group {group} would read {effect.outage:,} records of the outage again: "
                f"{choose if group in plan.groups else sync}; {ANYWAY}"
            )


def _name(finding: Finding) -> str:
    return f"{finding.topic}/{finding.partition}"
