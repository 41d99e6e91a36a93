"""Consumer groups, their failover, readiness and drills."""

from typing import Literal, NotRequired

from typing_extensions import TypedDict

from streams.mirror.model.group_rows import (
    FailoverReport,
    GroupHome,
    GroupOffsets,
    GroupRule,
    GroupSurvey,
    UnmatchedRule,
)
from streams.mirror.model.readiness_rows import (
    DrillReport,
    RegionAcl,
    RegionView,
)
from streams.mirror.offset_sync.selection import RuleFailover, SelectedGroups


class GroupRuleAdded(GroupHome):
    """The rule as it is stored."""

    warnings: NotRequired[list[str]]


class GroupRulesRemoved(TypedDict):
    """The rules that `group` meant: `removed` with their options, `names` without."""

    group: str
    removed: list[str]
    names: list[str]


class SyncedGroups(GroupSurvey):
    """The consumer groups after a fresh round of the offset sync."""

    region: str
    homes: list[GroupRule]
    unmatched: list[UnmatchedRule]


class PartitionLag(TypedDict):
    """A group's lag in one partition; `topic` is empty if it is not mirrored."""

    topic: str
    partition: int
    committed: int | None
    end: int | None
    lag: int | None


class ConsumerLag(TypedDict):
    """A group's lag in one region; null if that of any partition is unknown."""

    group: str
    region: str
    lag: int | None
    partitions: NotRequired[list[PartitionLag]]


class ConsumerLags(TypedDict):
    """The lag of each synced group in each region."""

    lags: list[ConsumerLag]


class SingleGroup(TypedDict):
    """`select` is the name of one group or rule: give it as `group` instead."""

    is_single: Literal[True]


class FailoverSelection(SelectedGroups):
    """The groups that `select` or `all` means. Each of `batches` can be given as `only`."""

    is_single: Literal[False]
    to: str
    rules: list[RuleFailover]


class FailoverBatch(TypedDict):
    """What became of the groups in `only`."""

    reports: list[FailoverReport]
    here: list[str]
    unchecked: list[str]
    """There was no time to compare their records: ask for them again."""


class RecentFailovers(TypedDict):
    """The last failovers into this region."""

    moves: list[FailoverReport]


class RegionViews(TypedDict):
    """The view of each region that has answered."""

    views: list[RegionView]
    silent: list[str]


class NodeGroups(TypedDict):
    """One node's partitions of each group, as of its last round of the offset sync."""

    groups: list[GroupOffsets]
    is_current: bool


class ForgottenAcls(TypedDict):
    """The grants and fences that are no longer expected."""

    forgotten: list[RegionAcl]


class DrillProgress(TypedDict):
    """How many comparisons are finished; sent every second."""

    done: int
    planned: int


class DrillFinished(TypedDict):
    """The line with the report, which follows those of the progress."""

    report: DrillReport
