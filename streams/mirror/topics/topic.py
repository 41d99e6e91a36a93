"""A mirrored topic as its target knows it. Pure."""

import math
from dataclasses import dataclass, field

from connectors.kafka.admin.topic_risks import MAX_LAG, SEGMENT
from connectors.log import TopicAcl, TopicInfo
from streams.mirror.model.marks import SourceRef
from streams.mirror.model.origin_rules import OriginRule
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.retention import (
    Settings,
    describe_differences,
    expiring_settings,
    limit,
    policies,
)
from streams.mirror.model.seams import Reversal
from streams.mirror.model.source_topic import MAX_BYTES, SourceTopic
from streams.mirror.positions.overruns import is_service_log
from streams.mirror.rules.naming import is_control, target_name
from streams.mirror.rules.rule import SAFEGUARDS, Rule


@dataclass(slots=True, eq=False)
class MirroredTopic:
    """What the partitions of a topic share. The provisioner keeps all but the first three current.

    Attributes:
        listed_s: When the task first heard of it.
        target: The mirror topic when it was last inspected.
        target_settings: Its effective settings after the last correction.
        deleted_s: When that topic was found deleted, until there is one again.
        is_ours: That topic may be changed and written to. Otherwise its partitions are only
            examined, until one of them gets a position.
        stored_origins: What the source said of residency when the mirror topic last inherited it.
        has_records: That topic is known to have held one.
        marked_for: Another rule's source topic, if that topic is marked as its mirror topic.
        loop: Why its records would come back to the mirror topic.
        is_provisioned: The mirror topic was checked since the rule was last paused.
        blocker: Why nothing may be written to the mirror topic.
        held_back: Warns of settings that it does not follow, because they could delete records.
        check_error: Why the last inspection failed; copying goes on meanwhile.
        refused_settings: Kafka's reason by setting and value, as of `refused_s`.
        followed_acls: Those that the mirror topic was last given.
        acl_error: Why its optional ACLs could not be set.
        conflicts: How other files, or a command, disagree with this file about the topic.
        reversal: The one that has made the present target topic a mirror topic.
    """

    rule: Rule
    source: SourceTopic
    listed_s: float = 0.0
    target: TopicInfo | None = None
    target_settings: Settings = field(default_factory=dict)
    deleted_s: float | None = None
    is_ours: bool = False
    stored_origins: tuple[OriginRule, ...] = ()
    has_records: bool = False
    marked_for: SourceRef | None = None
    loop: Problem | None = None
    is_provisioned: bool = False
    blocker: Problem | None = None
    held_back: Problem | None = None
    check_error: Problem | None = None
    warnings: tuple[Problem, ...] = ()
    refused_settings: dict[tuple[str, str | None], str] = field(default_factory=dict)
    refused_s: float = 0.0
    followed_acls: frozenset[TopicAcl] | None = None
    acl_error: str = ""
    conflicts: tuple[str, ...] = ()
    reversal: Reversal | None = None

    @property
    def is_original(self) -> bool:
        """See `Reversal.is_standby`."""
        return self.reversal is not None and not self.reversal.is_standby

    def reversed_at(self, partition: int) -> int:
        """Return where a target partition ended when it was reversed, or 0."""
        planned = self.reversal and self.reversal.partition(self.reversal[:2], partition)
        return planned.target_end if planned else 0

    @property
    def name(self) -> str:
        """Its name at the source."""
        return self.source.info.name

    @property
    def source_ref(self) -> SourceRef:
        """Its source region and its name there."""
        return self.rule.source, self.name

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
        """Why it cannot be mirrored as the rule demands."""
        if self.source.refusal is None and self.needs_acls and self.source.acl_error:
            return Problem(Cause.REFUSED, self.source.acl_error)
        return self.source.refusal or self.loop

    @property
    def tombstone_ms(self) -> int | None:
        """How long the source keeps tombstones; None if it is not compacted."""
        settings = self.source.info.settings
        is_compacted = "compact" in settings.get("cleanup.policy", "")
        return int(limit(settings, "delete.retention.ms")) if is_compacted else None

    @property
    def retention_ms(self) -> int | None:
        """The age at which the source's records expire; None if they never do."""
        settings = self.source.info.settings
        age_ms = limit(settings, "retention.ms")
        return int(age_ms) if "delete" in policies(settings) and age_ms < math.inf else None

    @property
    def expires_with_source(self) -> bool:
        """Whether the mirror topic's retention is at least that of the source."""
        is_shorter = any(warning.cause == Cause.SHORTER_RETENTION for warning in self.warnings)
        return self.target is not None and not is_shorter

    @property
    def has_size_limit(self) -> bool:
        """Whether the mirror topic has `retention.bytes`."""
        settings = {} if self.target is None else self.target.settings
        return "delete" in policies(settings) and limit(settings, "retention.bytes") < math.inf

    @property
    def is_suspended(self) -> bool:
        """Whether it is paused or refused, so that its mirror topic is watched but not changed."""
        return self.rule.paused or self.refusal is not None

    @property
    def awaits_origins(self) -> bool:
        """Whether the source has told residency rules that must be stored before more records."""
        return self.is_ours and self.stored_origins != self.source.origins

    def accepts(self, partition: int) -> bool:
        """Tell whether a partition may be copied now."""
        if self.is_suspended or self.blocker or not self.is_provisioned or self.awaits_origins:
            return False
        return self.target is not None and partition < self.target.partition_count


def topic_warnings(topic: MirroredTopic, target: Settings) -> tuple[Problem, ...]:
    """Return how a mirror topic with these effective settings differs from its source."""
    assert topic.target is not None, "it was inspected"
    source, name = topic.source.info, topic.target_name
    problems = [Problem(Cause.RULE_CONFLICT, text) for text in topic.conflicts]
    if topic.marked_for is not None:
        text = "{1} from {0} is mirrored into it too, and decides its settings"
        problems.append(Problem(Cause.RULE_CONFLICT, f"{name}: {text.format(*topic.marked_for)}"))
    if expiring := expiring_settings(source.settings, target):
        text = (
            f"{name} removes records sooner than its source: "
            f"it has {describe_differences(expiring, target)}"
        )
        problems.append(Problem(Cause.SHORTER_RETENTION, text))
    for (setting, value), why in topic.refused_settings.items():
        if not is_harmless(setting, value, topic.source, target):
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
    return tuple(problems)


def is_harmless(setting: str, value: str | None, source: SourceTopic, target: Settings) -> bool:
    """Tell whether the mirror topic can do without a setting that Kafka refused."""
    if setting == MAX_BYTES:
        return int(target.get(setting, 0)) >= source.max_message_bytes
    if setting == "segment.bytes" and is_service_log(source.info.name):
        return True  # DWCP has chosen it, not the user; a trim then frees disk space later
    if setting in (MAX_LAG, SEGMENT) and is_control(source.info.name):
        return True  # any limit will do, and the check of DWCP's topics reports a copy without one
    return setting in SAFEGUARDS or value in (None, target.get(setting))
