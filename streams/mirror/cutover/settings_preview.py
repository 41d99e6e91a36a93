"""Says what mirroring back will do to a topic's settings, by the code that later does it."""

from typing import NamedTuple

from connectors.log import SettingSource, TopicDescription, TopicInfo, broker_defaults
from streams.links.io.queries import Json
from streams.mirror.model.retention import POLICY, RETENTION_DEFAULTS, affects_cleanup
from streams.mirror.model.setting_changes import SettingChange
from streams.mirror.model.source_topic import SourceTopic
from streams.mirror.rules.rule import Rule
from streams.mirror.topics.plan import SettingChanges, TargetCluster, TargetTopic, plan_topic
from streams.topics import FOREIGN_TIMES


class SettingsPreview(NamedTuple):
    """For one topic.

    Attributes:
        blocker: Why it cannot be mirrored until an operator acts.
        error: Why nothing is known.
    """

    changes: tuple[SettingChange, ...] = ()
    blocker: str = ""
    error: str = ""

    @property
    def warnings(self) -> list[str]:
        """Both texts, if there are any."""
        return [*filter(None, (self.blocker, self.error))]

    @property
    def kept(self) -> list[SettingChange]:
        """The settings that do not get the source's value."""
        return [change for change in self.changes if change.is_kept]

    @property
    def may_keep_more(self) -> bool:
        """Whether following all of the source's settings might delete records."""
        return bool(self.error or self.kept) or any(c.setting == POLICY for c in self.changes)


def preview_settings(region: str, rule: Rule, ours: Json, theirs: Json) -> SettingsPreview:
    """Take the rule for one topic, and `Inspector.describe` of it in both regions."""
    original = _description(rule.topic, ours)
    promoted = _description(rule.topic, theirs)
    source = SourceTopic(
        promoted.info, own_settings=promoted.own_settings, defaults=broker_defaults([promoted])
    )
    has_records = any(row["high_watermark"] for row in ours["partitions"])
    made: SettingChanges = {}
    for _ in range(2):  # a new policy waits until its limits are in force
        present = _description(rule.topic, ours | {"settings": ours["settings"] | made})
        target = TargetTopic(present, is_ours=True, has_records=has_records, is_original=True)
        plan = plan_topic(rule, source, target, TargetCluster({}, original.replication_factor))
        made |= plan.settings
    kept = {
        name: value
        for name, value in promoted.info.settings.items()
        if affects_cleanup(name) and name not in made
        if value != original.effective_settings.get(name)
    }
    changes = (
        SettingChange(
            region=region,
            topic=rule.topic,
            setting=name,
            old=original.effective_settings.get(name),
            new=value,
            is_kept=name in kept,
            is_restored=name in FOREIGN_TIMES,
        )
        for name, value in sorted({**made, **kept}.items())
    )
    blocker = plan.blocker and f"in {region}: {plan.blocker}; or undo that change in {rule.source}"
    return SettingsPreview((*changes,), blocker)


def _description(name: str, described: Json) -> TopicDescription:
    effective = described["settings"]
    origins = described["setting_sources"]
    sources = {setting: SettingSource(origin) for setting, origin in origins.items()}
    listed = {
        setting: value
        for setting, value in effective.items()
        if sources.get(setting) is SettingSource.TOPIC or setting in RETENTION_DEFAULTS
    }
    info = TopicInfo(name, "", described["partition_count"], listed)
    return TopicDescription(info, effective, described["replication_factor"], (), sources)
