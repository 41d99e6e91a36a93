"""A mirrored topic as its target knows it, and the settings its mirror topic must have. Pure."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from connectors.log import KEPT_AS_SHIPPED, TopicInfo
from schemas.registry import Record
from streams.mirror.problems import Cause, Problem
from streams.mirror.rules import SAFEGUARDS, Rule, target_name

COMPACTION_DEFAULTS: Final = {"delete.retention.ms": "86400000", "min.compaction.lag.ms": "0"}

_POLICY: Final = "cleanup.policy"
_TIMESTAMPS: Final = "message.timestamp.type"
_DEFAULTS: Final = {**KEPT_AS_SHIPPED, **COMPACTION_DEFAULTS, _TIMESTAMPS: "CreateTime"}
_LIMITS: Final = {"delete": ("retention.ms", "retention.bytes"), "compact": (*COMPACTION_DEFAULTS,)}

Settings = Mapping[str, str]


class SourceTopic(NamedTuple):
    """An entry in the source's list of topics.

    Attributes:
        refusal: Why the source does not serve it.
        acls: Who may read it, if the source was asked; `acl_error` says why it cannot tell.
    """

    info: TopicInfo
    refusal: Problem | None = None
    acls: list[Record] | None = None
    acl_error: str = ""

    @classmethod
    def from_record(cls, record: Record) -> "SourceTopic":
        """Read a `MirrorTopic` message."""
        info = TopicInfo(
            record["name"], record["topic_id"], record["partition_count"], record["settings"]
        )
        refusal = Problem(record["cause"] or Cause.REFUSED, record["refusal"])
        return cls(info, refusal if refusal.text else None, record["acls"], record["no_acls"])


@dataclass(slots=True, eq=False)
class MirroredTopic:
    """What the partitions of a topic share. The provisioner keeps all but the first three current.

    Attributes:
        listed_s: When the task first heard of it.
        target: The mirror topic when it was last inspected.
        is_provisioned: The mirror topic was checked since the rule was last paused.
        blocker: Why nothing may be written to the mirror topic.
        check_error: Why the last inspection failed; copying goes on meanwhile.
        refused_settings: Kafka's reason by setting and value, until `retry_settings_s`.
        acl_error: Why its optional ACLs could not be set.
    """

    rule: Rule
    source: SourceTopic
    listed_s: float = 0.0
    target: TopicInfo | None = None
    is_provisioned: bool = False
    blocker: Problem | None = None
    check_error: Problem | None = None
    warnings: tuple[str, ...] = ()
    refused_settings: dict[tuple[str, str | None], str] = field(default_factory=dict)
    retry_settings_s: float = 0.0
    acl_error: str = ""

    @property
    def name(self) -> str:
        """Its name at the source."""
        return self.source.info.name

    @property
    def target_name(self) -> str:
        """The mirror topic's name."""
        return target_name(self.rule, self.name)

    @property
    def target_id(self) -> str:
        """The mirror topic's id; empty if it is not known to exist."""
        return "" if self.target is None else self.target.topic_id

    @property
    def needs_acls(self) -> bool:
        """Whether it must not be copied without its ACLs."""
        return self.rule.follow_acls and not self.rule.acls_optional

    @property
    def refusal(self) -> Problem | None:
        """Why the source cannot serve it as the rule demands."""
        if self.source.refusal is None and self.needs_acls and self.source.acl_error:
            return Problem(Cause.REFUSED, self.source.acl_error)
        return self.source.refusal

    @property
    def tombstone_ms(self) -> int | None:
        """How long the source keeps tombstones; None if it is not compacted."""
        settings = self.source.info.settings
        is_compacted = "compact" in settings.get(_POLICY, "")
        return int(_value(settings, "delete.retention.ms")) if is_compacted else None

    @property
    def retention_ms(self) -> int | None:
        """The age at which the source's records expire; None if they never do."""
        settings = self.source.info.settings
        limit = _limit(settings, "retention.ms")
        return int(limit) if "delete" in _policies(settings) and limit < math.inf else None

    @property
    def expires_with_source(self) -> bool:
        """Whether the mirror topic's retention is at least that of the source."""
        if self.target is None:
            return False
        return not any(text.startswith(Cause.SHORTER_RETENTION) for text in self.warnings)

    @property
    def has_size_limit(self) -> bool:
        """Whether the mirror topic has `retention.bytes`."""
        settings = {} if self.target is None else self.target.settings
        return "delete" in _policies(settings) and _limit(settings, "retention.bytes") < math.inf

    @property
    def is_suspended(self) -> bool:
        """Whether it is paused or refused, so that its mirror topic is watched but not changed."""
        return self.rule.paused or self.refusal is not None

    def accepts(self, partition: int) -> bool:
        """Tell whether a partition may be copied now."""
        if self.is_suspended or self.blocker or not self.is_provisioned:
            return False
        return self.target is not None and partition < self.target.partition_count


def altering_settings(source: Settings, target: Settings) -> dict[str, str]:
    """Return corrections for target settings that change records, or drop some by key."""
    corrections = {}
    if "compact" in _policies(target) - _policies(source):
        corrections[_POLICY] = _value(source, _POLICY)
    if _value(target, _TIMESTAMPS) != "CreateTime":
        corrections[_TIMESTAMPS] = "CreateTime"
    return corrections


def expiring_settings(source: Settings, target: Settings) -> dict[str, str]:
    """Return corrections for target settings that remove records sooner than the source does."""
    corrections = {}
    policies = _policies(target)
    has_limit = any(_limit(target, name) < math.inf for name in _LIMITS["delete"])
    if "delete" in policies - _policies(source) and has_limit:
        corrections[_POLICY] = _value(source, _POLICY)
        policies = _policies(source)
    for policy in sorted(policies & _policies(source)):
        for name in _LIMITS.get(policy, ()):
            if _limit(target, name) < _limit(source, name):
                corrections[name] = _value(source, name)
    return corrections


def describe_differences(corrections: Settings, target: Settings) -> str:
    """Return, for example, `cleanup.policy=compact instead of delete`."""
    return ", ".join(
        f"{name}={_value(target, name)} instead of {value}" for name, value in corrections.items()
    )


def topic_warnings(topic: MirroredTopic, target: Settings) -> tuple[str, ...]:
    """Return how a mirror topic with these effective settings differs from its source."""
    assert topic.target is not None, "it was inspected"
    source, name = topic.source.info, topic.target_name
    problems = []
    if expiring := expiring_settings(source.settings, target):
        text = (
            f"{name} removes records sooner than its source: "
            f"it has {describe_differences(expiring, target)}"
        )
        problems.append(Problem(Cause.SHORTER_RETENTION, text))
    for (setting, value), why in topic.refused_settings.items():
        if not _is_harmless(setting, value, source.settings, target):
            problems.append(
                Problem(Cause.SETTING_REFUSED, f"{name} cannot have {setting}={value}: {why}")
            )
    if topic.target.partition_count > source.partition_count:
        text = (
            f"{name} has {topic.target.partition_count} partitions and its source "
            f"{source.partition_count}, so producers here would send keys to other partitions"
        )
        problems.append(Problem(Cause.PARTITION_COUNT_DIFFERS, text))
    if topic.rule.follow_acls and (why := topic.source.acl_error or topic.acl_error):
        problems.append(Problem(Cause.ACLS_NOT_COPIED, why))
    tiering = "remote.storage.enable"
    if source.settings.get(tiering) == "true" and target.get(tiering) != "true" and not expiring:
        text = (
            f"the source uses tiered storage, but {name} keeps its whole history on local disks: "
            f"set {tiering} on it"
        )
        problems.append(Problem(Cause.TIERED_SOURCE, text))
    return tuple(map(str, problems))


def _is_harmless(setting: str, value: str | None, source: Settings, target: Settings) -> bool:
    """Tell whether the mirror topic can do without a setting that Kafka refused."""
    if setting == "max.message.bytes":
        return int(target.get(setting, 0)) >= int(source.get(setting, 0))
    return setting in SAFEGUARDS or value in (None, target.get(setting))


def _value(settings: Settings, name: str) -> str:
    return settings.get(name, _DEFAULTS[name])


def _policies(settings: Settings) -> set[str]:
    return {policy.strip() for policy in _value(settings, _POLICY).split(",")}


def _limit(settings: Settings, name: str) -> float:
    value = int(_value(settings, name))
    return math.inf if value < 0 else value
