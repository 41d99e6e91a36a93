"""Plans every change to a mirror topic: its creation, partitions, settings and ACLs. Pure.

The target cluster belongs to others, so a plan keeps to these rules:

- A topic that is not ours is not changed at all.
- A topic with records never comes to keep less, unless the rule follows settings and the source
  topic itself has that value. Where the mirror needs such a change, the plan names the command.
- That exception is only for plain copies: not for a topic with records that DWCP has not copied,
  nor for an original into which a promoted topic is mirrored back. The plan names the command.
- `max.message.bytes` is never lowered, and `min.insync.replicas` is set only at creation.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from connectors.kafka.admin.topic_risks import MAX_LAG, alter_command
from connectors.log import (
    KEPT_AS_SHIPPED,
    MANAGED_BYTES_MAX,
    BrokerDefaults,
    SettingSource,
    TopicAcl,
    TopicDescription,
    TopicSpec,
)
from streams.mirror.model.retention import (
    POLICY,
    RETENTION_DEFAULTS,
    Settings,
    affects_cleanup,
    altering_settings,
    describe_differences,
    expiring_settings,
    keeps_everything,
    keeps_less,
    limits_in_force,
    may_keep_less,
)
from streams.mirror.model.source_topic import MAX_BYTES, SourceTopic
from streams.mirror.rules.naming import is_control, target_name
from streams.mirror.rules.patterns import Pattern
from streams.mirror.rules.rule import BATCH_BYTES_MAX, SAFEGUARDS, Rule
from streams.topics import compaction_lag_ms

# They change timestamps, refuse records, or speak of one cluster's brokers.
_NEVER_COPIED: Final = (
    "message.timestamp.",
    "message.format.",
    "follower.",
    "leader.",
    "remote.",
    "min.insync.",
    "unclean.leader.",
)

SettingChanges = dict[str, str | None]
"""New values by name; None restores the brokers' default."""


class Change(NamedTuple):
    """One change as it is logged and audited: `topic`, `partitions`, `acl` or a setting's name."""

    topic: str
    change: str
    old: Any
    new: Any


class TargetTopic(NamedTuple):
    """What is known about the topic that has a mirror topic's name.

    Attributes:
        description: None if there is no such topic.
        is_ours: It is the rule's mirror topic; see `marks`.
        has_records: It has ever held one, or that is not known.
        is_shared: Another rule follows settings for it and would undo ours.
        tried: Settings with their values that Kafka has refused; `refused` if that was recently.
        acls: Its literal ACLs; None leaves them alone.
        copied_acls: Those that an earlier plan added, and a later one may revoke.
        is_original: See `Reversal.is_standby`.
        has_uncopied: It may hold records that DWCP has not copied; see `uncopied`.
    """

    description: TopicDescription | None
    is_ours: bool = False
    has_records: bool = True
    is_shared: bool = False
    tried: Collection[tuple[str, str | None]] = ()
    refused: Collection[tuple[str, str | None]] = ()
    acls: frozenset[TopicAcl] | None = None
    copied_acls: frozenset[TopicAcl] = frozenset()
    is_original: bool = False
    has_uncopied: bool = False

    @property
    def is_plain_copy(self) -> bool:
        """Whether its source may make it keep less."""
        return not (self.is_original or self.has_uncopied)


class TargetCluster(NamedTuple):
    """What its brokers give a topic, as far as is known, and the replicas of a new one."""

    defaults: Settings
    replication_factor: int


@dataclass(frozen=True, slots=True)
class TopicPlan:
    """What to do with one topic.

    Attributes:
        partition_count: The new one, if partitions are to be added.
        copied_acls: Those that a later plan may revoke, if the rule revokes any.
        blocker: Why nothing may be written until an operator acts, with the command.
        held_back: Which settings it does not follow until an operator acts, with the command.
    """

    name: str
    before: TopicDescription | None = None
    creation: TopicSpec | None = None
    partition_count: int | None = None
    settings: SettingChanges = field(default_factory=dict)
    added_acls: frozenset[TopicAcl] = frozenset()
    removed_acls: frozenset[TopicAcl] = frozenset()
    copied_acls: frozenset[TopicAcl] | None = None
    blocker: str = ""
    held_back: str = ""

    def changes(self) -> Iterator[Change]:
        """Yield each change with its old value, which for a setting may be the brokers' default."""
        for acl in sorted(self.added_acls):
            yield Change(self.name, "acl", None, _describe_acl(acl))
        for acl in sorted(self.removed_acls):
            yield Change(self.name, "acl", _describe_acl(acl), None)
        if (spec := self.creation) is not None:
            topic = {
                "partitions": spec.partition_count,
                "replication_factor": spec.replication_factor,
                "settings": dict(spec.settings),
            }
            yield Change(self.name, "topic", None, topic)
        if (before := self.before) is not None:
            if self.partition_count:
                old_count = before.info.partition_count
                yield Change(self.name, "partitions", old_count, self.partition_count)
            for name, value in sorted(self.settings.items()):
                yield Change(self.name, name, before.effective_settings.get(name), value)


def plan_topic(
    rule: Rule, source: SourceTopic, target: TargetTopic, cluster: TargetCluster
) -> TopicPlan:
    """Return what has to change so that a mirror topic can hold what its source holds."""
    name, description = target_name(rule, source.info.name), target.description
    if not (target.is_ours if description else not rule.paused) or rule.promoted:
        return TopicPlan(name, description)
    plan = _plan_acls(TopicPlan(name, description), rule, source, target)
    partition_count = source.info.partition_count
    if description is None:
        settings = _initial_settings(rule, source, cluster)
        spec = TopicSpec(name, partition_count, cluster.replication_factor, settings)
        return replace(plan, creation=spec)
    if rule.paused:  # only a revocation must not wait for `resume`
        return plan
    changes, withheld = _setting_changes(rule, source, target, description, cluster.defaults)
    plan = replace(plan, settings=changes, blocker=_blocker(rule, source, description, withheld))
    if rule.follow_settings and not target.is_plain_copy:
        held = _held_back(rule, source, target, description, cluster.defaults)
        unmade = {name: value for name, value in held.items() if name not in changes}
        plan = replace(plan, held_back=_describe_held_back(description, unmade))
    grows = description.info.partition_count < partition_count and not plan.blocker
    return replace(plan, partition_count=partition_count) if grows else plan


def wanted_acls(rule: Rule, source: SourceTopic) -> frozenset[TopicAcl] | None:
    """Return the ACLs that a mirror topic should have; None if they are not followed or known."""
    records = source.literal_acls if rule.literal_acls else source.acls
    if not rule.follow_acls or records is None or source.acl_error:
        return None
    name = target_name(rule, source.info.name)
    return frozenset(TopicAcl(name, is_prefix=False, **record) for record in records)


def _plan_acls(plan: TopicPlan, rule: Rule, source: SourceTopic, target: TargetTopic) -> TopicPlan:
    if target.acls is None or (wanted := wanted_acls(rule, source)) is None:
        return plan
    added = wanted - target.acls
    if rule.literal_acls:
        return replace(plan, added_acls=added)
    removed = target.copied_acls & target.acls - wanted
    copied = (target.copied_acls | added) & wanted
    return replace(plan, added_acls=added, removed_acls=removed, copied_acls=copied)


def _describe_acl(acl: TopicAcl) -> str:
    permission = "ALLOW" if acl.is_allowed else "DENY"
    return f"{permission} {acl.operation} for {acl.principal} from {acl.host}"


def _is_excluded(rule: Rule, name: str) -> bool:
    return any(Pattern(text, regex=True).matches(name) for text in rule.exclude_settings)


def _is_copied(rule: Rule, name: str) -> bool:
    return not name.startswith(_NEVER_COPIED) and not _is_excluded(rule, name)


def _copied_settings(rule: Rule, source: SourceTopic) -> dict[str, str]:
    """Return what the source decides for a mirror topic."""
    settings = dict(source.info.settings if source.own_settings is None else source.own_settings)
    if rule.defaults_from:
        settings = _copied_defaults(rule, source.defaults) | settings
    if is_control(source.info.name) and (lag_ms := compaction_lag_ms(source.info.name)):
        settings.setdefault(MAX_LAG, str(lag_ms))  # the source's cluster may have refused it
    return {name: value for name, value in settings.items() if _is_copied(rule, name)}


def _copied_defaults(rule: Rule, defaults: BrokerDefaults) -> dict[str, str]:
    """MirrorMaker takes a dynamic broker default for a topic's own, and copies no static one."""
    sources = [SettingSource.DYNAMIC_BROKER]
    if rule.defaults_from == "source":
        sources.append(SettingSource.DEFAULT)
    return {name: value for name, (value, source) in defaults.items() if source in sources}


def _pinned_retention(rule: Rule, source: SourceTopic) -> dict[str, str]:
    """Return the retention that a rule without `defaults_from` gives a new mirror topic."""
    settings = {} if rule.defaults_from else {**KEPT_AS_SHIPPED, **source.info.settings}
    return {name: value for name, value in settings.items() if _is_copied(rule, name)}


def _initial_settings(rule: Rule, source: SourceTopic, cluster: TargetCluster) -> dict[str, str]:
    settings = _pinned_retention(rule, source) | _copied_settings(rule, source) | SAFEGUARDS
    if not rule.defaults_from:
        # A majority must have each record, as it has the position that is stored with it.
        settings["min.insync.replicas"] = str(cluster.replication_factor // 2 + 1)
    needed_bytes = source.max_message_bytes
    if _is_copied(rule, MAX_BYTES):
        if not rule.defaults_from:
            default_bytes = int(cluster.defaults.get(MAX_BYTES, 0))
            settings[MAX_BYTES] = str(max(needed_bytes, default_bytes, BATCH_BYTES_MAX))
        elif int({**cluster.defaults, **settings}.get(MAX_BYTES, needed_bytes)) < needed_bytes:
            settings[MAX_BYTES] = str(needed_bytes)
    effective = {**cluster.defaults, **settings}
    return settings | _corrections(rule, source, effective, raises_retention=True)


def _corrections(
    rule: Rule, source: SourceTopic, effective: Settings, *, raises_retention: bool
) -> dict[str, str]:
    """Return the changes without which a topic would alter records, or lose them too soon."""
    corrections = altering_settings(source.info.settings, effective)
    if raises_retention:
        expiring = expiring_settings(source.info.settings, {**effective, **corrections})
        corrections |= {k: v for k, v in expiring.items() if not _is_excluded(rule, k)}
    return corrections


def _followed_settings(
    rule: Rule, source: SourceTopic, description: TopicDescription, defaults: Settings
) -> SettingChanges:
    """Return the source's settings, and what becomes of those that only the target topic has."""
    pinned = _pinned_retention(rule, source)
    settings: SettingChanges = {}
    for name in description.own_settings:
        _, origin = source.defaults.get(name, ("", SettingSource.DEFAULT))
        is_left = origin is SettingSource.STATIC_BROKER if rule.defaults_from else name == MAX_BYTES
        is_unknown = name in (*RETENTION_DEFAULTS, MAX_BYTES) and name not in defaults
        if _is_copied(rule, name) and not is_left and (name in pinned or not is_unknown):
            settings[name] = pinned.get(name)
    return settings | _copied_settings(rule, source)


def _followed_by_original(rule: Rule, source: SourceTopic, effective: Settings) -> SettingChanges:
    """Leave out what could delete records; `_corrections` still makes it keep enough."""
    return {
        name: value
        for name, value in _copied_settings(rule, source).items()
        if not affects_cleanup(name) and effective.get(name) != value
    }


def _without_shortening(settings: SettingChanges, effective: Settings) -> SettingChanges:
    """Leave out what could delete records, also later: a broker's default may change."""
    return {
        name: value
        for name, value in settings.items()
        if not (affects_cleanup(name) and (value is None or may_keep_less(effective, name, value)))
    }


def _held_back(
    rule: Rule,
    source: SourceTopic,
    target: TargetTopic,
    description: TopicDescription,
    defaults: Settings,
) -> SettingChanges:
    """Return the changes that a plain copy would get, and that could delete records."""
    as_copy = target._replace(is_original=False, has_uncopied=False)
    changes, _ = _setting_changes(rule, source, as_copy, description, defaults)
    effective = description.effective_settings
    in_force = limits_in_force(effective) | limits_in_force(source.info.settings)
    idle = RETENTION_DEFAULTS.keys() - in_force - {POLICY}
    return {
        name: value
        for name, value in sorted(changes.items())
        if name not in idle
        if may_keep_less(effective, name, defaults.get(name) if value is None else value)
    }


def _describe_held_back(description: TopicDescription, held: SettingChanges) -> str:
    if not held:
        return ""
    name, effective = description.info.name, description.effective_settings
    differences = ", ".join(
        f"{setting}={effective.get(setting, 'its default')} instead of {value or 'the default'}"
        for setting, value in held.items()
    )
    return (
        f"{name} keeps {differences}, because following its source could delete records that only "
        f"this region has; to accept that loss: `{alter_command(name, held)}`"
    )


def _setting_changes(
    rule: Rule,
    source: SourceTopic,
    target: TargetTopic,
    description: TopicDescription,
    defaults: Settings,
) -> tuple[SettingChanges, set[str]]:
    """Return the changes to make, and the names of those that would let the topic keep less."""
    effective, own = description.effective_settings, description.own_settings
    # Kafka creates a topic for a consumer that asks for it, with no settings.
    is_auto_created = not (own or target.has_records or target.is_original or rule.defaults_from)
    follows = (rule.follow_settings and not target.is_shared) or is_auto_created
    wanted: SettingChanges = {}
    if follows and target.is_original:
        wanted = _followed_by_original(rule, source, effective)
    elif follows:
        wanted = _followed_settings(rule, source, description, defaults)
        wanted = _without_shortening(wanted, effective) if target.has_uncopied else wanted
    wanted |= {k: v for k, v in SAFEGUARDS.items() if effective.get(k, v) != v}

    def after(changes: SettingChanges) -> dict[str, str]:
        values = {k: defaults.get(k) if v is None else v for k, v in changes.items()}
        return {**effective, **{k: v for k, v in values.items() if v is not None}}

    raises_retention = follows or not rule.keep_retention
    wanted |= _corrections(rule, source, after(wanted), raises_retention=raises_retention)
    if int(after(wanted).get(MAX_BYTES, 0)) < int(effective.get(MAX_BYTES, 0)):
        del wanted[MAX_BYTES]
    if follows or any(name == MAX_BYTES for name, _ in target.tried):
        wanted |= _larger_batches(rule, source, effective, target.refused)
    withheld = set()
    if target.has_records:
        values = after(wanted)
        asked = (
            _asked_for(rule, source, effective)
            if target.is_plain_copy
            else _harmless(rule, source, values)
        )
        withheld = {
            name
            for name in wanted.keys() & RETENTION_DEFAULTS.keys()
            if keeps_less(effective, name, values[name]) and asked.get(name) != values[name]
        }
    changes = {
        name: value
        for name, value in wanted.items()
        if name not in withheld and own.get(name) != value and (name, value) not in target.refused
    }
    if target.has_records and POLICY in changes:
        policy = after(changes)[POLICY]
        shorter = expiring_settings(source.info.settings, {**effective, POLICY: policy})
        # Kafka may accept the policy and refuse its limits, so those have to be in force first.
        if shorter and keeps_less(effective, POLICY, policy):
            del changes[POLICY]
            if not shorter.keys() & changes.keys():
                withheld.add(POLICY)
    return changes, withheld


def _asked_for(rule: Rule, source: SourceTopic, effective: Settings) -> Mapping[str, str]:
    """Return the values that may make a topic keep less: somebody has set them on the source.

    That leaves out a limit that has no effect there but would have one here, such as the
    `retention.ms` of a compacted source.
    """
    own = (source.own_settings or {}) if rule.follow_settings else {}
    idle = limits_in_force(effective) - limits_in_force(source.info.settings)
    return {name: own[name] for name in own.keys() - idle if _is_copied(rule, name)}


def _harmless(rule: Rule, source: SourceTopic, wanted: Settings) -> Mapping[str, str]:
    """Return the one policy that an original may gain: `delete` without any limit."""
    keeps_all = keeps_everything(source.info.settings) and keeps_everything(wanted)
    return {POLICY: wanted[POLICY]} if rule.follow_settings and keeps_all else {}


def _larger_batches(
    rule: Rule,
    source: SourceTopic,
    effective: Settings,
    refused: Collection[tuple[str, str | None]],
) -> dict[str, str]:
    """Raise a limit that is below the source's, as far as a managed cluster allows."""
    needed, present = source.max_message_bytes, int(effective.get(MAX_BYTES, 0))
    if present >= needed or not _is_copied(rule, MAX_BYTES):
        return {}
    roomy = needed if rule.defaults_from else max(needed, BATCH_BYTES_MAX)
    for size in (roomy, needed, min(needed, MANAGED_BYTES_MAX)):
        if size > present and (MAX_BYTES, str(size)) not in refused:
            return {MAX_BYTES: str(size)}
    return {}


def _blocker(
    rule: Rule, source: SourceTopic, description: TopicDescription, withheld: Collection[str]
) -> str:
    """Say what an operator has to do if the topic needs a cleanup policy that is withheld."""
    effective, name = description.effective_settings, description.info.name
    raises_retention = rule.follow_settings or not rule.keep_retention
    policy = _corrections(rule, source, effective, raises_retention=raises_retention).get(POLICY)
    if policy is None or POLICY not in withheld:
        return ""
    shorter = expiring_settings(source.info.settings, {**effective, POLICY: policy})
    return (
        f"{name} has {describe_differences({POLICY: policy}, effective)}, so it would lose records "
        "that its source keeps. Changing that could remove records that it holds now; to accept "
        f"this: `{alter_command(name, {POLICY: policy, **shorter})}`"
    )
