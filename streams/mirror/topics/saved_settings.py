"""Keeps in `dwcp.settings` the values that a same-named mirror topic needs at its promotion.

The source may be lost by then, so its values are saved while it answers. A topic's own value is
saved before it is overridden. Each of those has its own key, because several nodes correct a topic.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from connectors.log import TopicDescription
from connectors.topic_ids import may_be_same
from streams.mirror.model.retention import RETENTION_DEFAULTS
from streams.mirror.rules.rule import SAFEGUARDS
from streams.mirror.topics.plan import TopicPlan
from streams.mirror.topics.topic import MirroredTopic
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.topics import FOREIGN_TIMES

_PREFIX: Final = SettingPrefix.SAVED_SETTING
_SOURCE: Final = "source"
_SAVED_NAMES: Final = (*SAFEGUARDS, *RETENTION_DEFAULTS)

Entries = dict[str, Any]
"""For `dwcp.settings`, by key."""


class FormerValue(NamedTuple):
    """A setting's value, and the `override` that has replaced it."""

    value: str
    override: str
    is_inherited: bool = False


class SavedSettings:
    """Of one cluster. Its coroutines raise LogError."""

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._table = view.table(_PREFIX)

    async def save(self, entries: Entries) -> None:
        """Store what the `entries_` methods have returned."""
        await self._view.save(entries)

    def keys_of(self, topic: str) -> list[str]:
        """Return the keys that are stored for a topic's name."""
        names = (f"{topic}/{name}" for name in (_SOURCE, *_SAVED_NAMES))
        return [_PREFIX + name for name in names if name in self._table]

    def knows(self, topic: TopicDescription) -> bool:
        """Tell whether anything was saved; releases before 0.5.0 saved nothing."""
        return self._get(topic, _SOURCE) is not None

    def overridden(self, topic: TopicDescription) -> dict[str, FormerValue]:
        """Return the settings that still have DWCP's value, and would otherwise have another."""
        of_source = self._get(topic, _SOURCE) or {}
        values = {k: FormerValue(of_source[k], v) for k, v in SAFEGUARDS.items() if k in of_source}
        for name in _SAVED_NAMES:
            if fields := self._get(topic, name):
                former = FormerValue(*(fields[field] for field in FormerValue._fields))
                # What the applications had at the source counts for more than a default here.
                if not (former.is_inherited and name in values):
                    values[name] = former
        effective = topic.effective_settings
        return {k: v for k, v in values.items() if effective.get(k) == v.override != v.value}

    def entries_for_plan(self, topic: MirroredTopic, plan: TopicPlan) -> Entries:
        """Return what has to be stored before a plan is carried out."""
        before = plan.before
        if before is None or topic.rule.promoted or not topic.rule.same_name:
            return {}
        stored = self._get(before, _SOURCE)
        if topic.is_original:
            entries = self.entries_for_changes(before, plan.settings)
            return entries | (_entry(before, _SOURCE, {}) if stored is None else {})
        source = topic.source.effective_settings
        # A value that only follows the source's would be out of date by the promotion.
        overrides = {
            name: value
            for name, value in plan.settings.items()
            if before.effective_settings.get(name) != source.get(name)
            if name in SAFEGUARDS or not topic.rule.follow_settings
        }
        entries = self.entries_for_changes(before, overrides)
        of_source = {k: source[k] for k, v in SAFEGUARDS.items() if source.get(k, v) != v}
        if of_source != stored and topic.marked_for is None:
            entries |= _entry(before, _SOURCE, of_source)
        return entries

    def entries_for_changes(
        self, topic: TopicDescription, changes: Mapping[str, str | None]
    ) -> Entries:
        """Return what has to be stored before a topic gets these values."""
        entries: Entries = {}
        for name, override in changes.items():
            value = topic.effective_settings.get(name)
            if name not in _SAVED_NAMES or value is None or override is None:
                continue
            former = FormerValue(value, override, name not in topic.own_settings)
            # A retention may be raised several times.
            former = self.overridden(topic).get(name, former)._replace(override=override)
            if former._asdict() != self._get(topic, name):
                entries |= _entry(topic, name, former._asdict())
        return entries

    def entries_for_restored(self, topic: TopicDescription, failed: Collection[str]) -> Entries:
        """Return what forgets the timestamp settings: from now on they are the user's."""
        done = FOREIGN_TIMES.keys() - {*failed}
        entries: Entries = {
            f"{_PREFIX}{topic.info.name}/{name}": None for name in done if self._get(topic, name)
        }
        of_source = self._get(topic, _SOURCE) or {}
        if done & of_source.keys():
            entries |= _entry(topic, _SOURCE, {k: v for k, v in of_source.items() if k not in done})
        return entries

    def _get(self, topic: TopicDescription, name: str) -> Mapping[str, Any] | None:
        entry = self._table.get(f"{topic.info.name}/{name}")
        if entry is None or not may_be_same(entry["topic_id"], topic.info.topic_id):
            return None
        return {**entry["fields"]}


def _entry(topic: TopicDescription, name: str, fields: Mapping[str, Any]) -> Entries:
    key = f"{_PREFIX}{topic.info.name}/{name}"
    return {key: {"topic_id": topic.info.topic_id, "fields": fields}}
