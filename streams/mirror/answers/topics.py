"""The mirror's status, rules and topic pages. The rows are declared in `streams.mirror.model`."""

from typing import Final, NotRequired

from typing_extensions import TypedDict

from streams.mirror.model.group_rows import GroupRule, UnsyncedGroup
from streams.mirror.model.topic_rows import (
    BriefTopic,
    Direction,
    LeftOutTopic,
    PartitionRow,
    TopicRow,
)
from streams.mirror.rules.rule import OPTIONS

_OPTION_TYPES: Final = {
    option.name: list[str] if option.is_list else option.type for option in OPTIONS
}
_RuleFields = TypedDict("_RuleFields", {"from": str, "topic": str, **_OPTION_TYPES})  # type: ignore[misc]


class RuleOptions(_RuleFields):
    """A topic rule, with the fields that `POST /mirror` takes."""


class TopicRule(RuleOptions):
    """A topic, or a pattern of topics, that the region `to` mirrors."""

    to: str
    promoted: bool


class RuleOverride(Direction):
    """What a command has stored against the configuration file."""

    topic: str
    text: str


class MirrorStatus(TypedDict):
    """The topics that a region mirrors or serves, as all of its nodes see them."""

    topics: list[TopicRow]
    rules: list[TopicRule]
    overrides: list[RuleOverride]
    left_out: list[LeftOutTopic]
    groups_not_synced: list[UnsyncedGroup]
    residency: dict[str, dict[str, dict[str, list[str]]]]
    """By region, then `topics` or `key_spaces`, then name: the regions that may have it."""
    batch_kernel: dict[str, str]
    """By region."""
    kafka_limits: dict[str, list[str]]
    """The guarantees that are weaker, for each cluster that has any."""


class MirrorRules(TypedDict):
    """The rules of topics and consumer groups, and the regions to mirror from."""

    rules: list[TopicRule]
    homes: list[GroupRule]
    sources: list[str]
    labels: dict[str, list[str]]
    """By `SOURCE/TOPIC`: the options of each rule, as `dwcp mirror list` words them."""


class RuleChanged(Direction):
    """The rule that a request has named. Optional fields are left out if they are empty."""

    topic: str
    target: str
    unchanged: NotRequired[bool]
    warnings: NotRequired[list[str]]
    resumed: NotRequired[list[str]]
    """The stopped partitions that go on, as `TOPIC/PARTITION`."""


class TopicEnd(TypedDict):
    """A source or mirror topic in Kafka. With an `error`, the rest is null."""

    partition_count: int | None
    replication_factor: int | None
    under_replicated: list[int] | None
    error: str | None


class PartitionDetail(PartitionRow):
    """A partition's status, with the log start and end offsets of both topics."""

    partition: int
    source_start: int | None
    source_end: int | None
    target_start: int | None
    target_end: int | None


class DifferingSetting(TypedDict):
    """A setting in which a mirror topic differs from its source."""

    name: str
    source: str
    target: str
    is_intended: bool


class ResumeChoice(TypedDict):
    """An `at` of `POST /mirror/resume` that would move stopped partitions."""

    at: str
    partitions: list[int]
    effect: str


class TopicDetail(BriefTopic):
    """One mirror topic beside its source."""

    ends: dict[str, TopicEnd]
    """`source` and `target`."""
    partitions: list[PartitionDetail]
    settings: list[DifferingSetting] | None
    """Null unless both ends answer."""
    ways_out: list[ResumeChoice]
    rule: RuleOptions | None
    """Only the target knows it."""


class MirrorHistory(TypedDict):
    """Columns with a value for each Unix time in `at_s`. Null means unknown."""

    at_s: list[int]
    lag_records: list[float | None]
    lag_s: list[float | None]
    records_s: list[float | None]
    bytes_s: list[float | None]
