"""Gives promoted topics the timestamp settings that mirroring had overridden.

A shorter retention or unclean elections could lose records, so those values are only listed.
Applications are waiting for the topic, so any failure is a warning, and a repeated call goes on.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from connectors.log import Log, RefusedSettings, TopicDescription
from schemas.errors import LogError
from streams.mirror.model.retention import TIMESTAMP_TYPE, replay_overrides
from streams.mirror.topics.change_log import ChangeLog
from streams.mirror.topics.plan import SettingChanges, TopicPlan
from streams.mirror.topics.saved_settings import Entries, FormerValue, SavedSettings
from streams.topics import FOREIGN_TIMES

RESTORE_S: Final = 10.0
SPREAD_S: Final = 1.0  # for all leaders to apply a setting
TOPICS_AT_ONCE: Final = 50
_REPEAT: Final = "repeat `dwcp mirror promote --force`"


@dataclass(slots=True)
class Restoration:
    """What to tell the operator.

    Attributes:
        restored: The values that each topic has got back.
    """

    restored: dict[str, dict[str, str]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class Restorer:
    """For the promoted topics of one region."""

    def __init__(self, log_: Log, saved: SavedSettings, change_log: ChangeLog) -> None:
        self._log = log_
        self._saved = saved
        self._change_log = change_log

    async def restore(self, names: Collection[str]) -> Restoration:
        """Restore what Kafka allows within `RESTORE_S`."""
        result = Restoration()
        pending: dict[str, TopicDescription] = {}
        try:
            async with asyncio.timeout(RESTORE_S):
                pending = await self._inspect(names, result)
                while topics := [*pending.values()][:TOPICS_AT_ONCE]:
                    await self._restore(topics, result)
                    for topic in topics:
                        del pending[topic.info.name]
        except (LogError, TimeoutError) as error:
            why = str(error) or f"Kafka has not finished in {RESTORE_S:g} s"
            result.warnings.append(f"timestamp settings may not be restored ({why}): {_REPEAT}")
            result.warnings += (
                f"{name} should have {_listed(values)}"
                for name, topic in pending.items()
                if (values := self._timestamp_values(topic))
            )
        return result

    async def override_for_replay(self, topic: TopicDescription) -> None:
        """Let a topic take old timestamps until `restore`, if Kafka allows it; raises LogError."""
        if overrides := replay_overrides(topic.effective_settings):
            await self._saved.save(self._saved.entries_for_changes(topic, overrides))
            await self._change([TopicPlan(topic.info.name, topic, settings={**overrides})])
            await asyncio.sleep(SPREAD_S)

    async def _inspect(
        self, names: Collection[str], result: Restoration
    ) -> dict[str, TopicDescription]:
        """Return the topics; those with another timestamp type first, in case time runs out."""
        topics = []
        for name, topic in (await self._log.inspect_topics(sorted(names)) if names else {}).items():
            if isinstance(topic, LogError):
                result.warnings.append(f"{name} has no settings restored ({topic}): {_REPEAT}")
            else:
                topics.append(topic)
                result.notes += self._notes(topic)
        topics.sort(key=lambda topic: TIMESTAMP_TYPE not in self._timestamp_values(topic))
        return {topic.info.name: topic for topic in topics}

    async def _restore(self, topics: Sequence[TopicDescription], result: Restoration) -> None:
        wanted = [self._timestamp_values(topic) for topic in topics]
        plans = [
            TopicPlan(topic.info.name, topic, settings=_changes(values))
            for topic, values in zip(topics, wanted, strict=True)
        ]
        entries: Entries = {}
        for topic, values, refused in zip(topics, wanted, await self._change(plans), strict=True):
            name = topic.info.name
            if restored := {k: v.value for k, v in values.items() if k not in refused}:
                result.restored[name] = restored
            if refused:
                missing = _listed({setting: values[setting] for setting in refused})
                why = min(refused.values())
                result.warnings.append(f"{name} lacks {missing} ({why}): set that, or {_REPEAT}")
            entries |= self._saved.entries_for_restored(topic, refused)
        await self._saved.save(entries)

    async def _change(self, plans: Sequence[TopicPlan]) -> list[RefusedSettings]:
        changes = [change for plan in plans for change in plan.changes()]
        await self._change_log.announce(changes)
        refusals = await asyncio.gather(*map(self._alter, plans))
        made = {
            (plan.name, setting)
            for plan, refused in zip(plans, refusals, strict=True)
            for setting in plan.settings.keys() - refused.keys()
        }
        await self._change_log.conclude(changes, made)
        return refusals

    async def _alter(self, plan: TopicPlan) -> RefusedSettings:
        if not plan.settings:
            return {}
        try:
            return await self._log.alter_topic_settings(plan.name, plan.settings)
        except LogError as error:
            return dict.fromkeys(plan.settings, str(error))

    def _timestamp_values(self, topic: TopicDescription) -> dict[str, FormerValue]:
        return {k: v for k, v in self._saved.overridden(topic).items() if k in FOREIGN_TIMES}

    def _notes(self, topic: TopicDescription) -> Iterator[str]:
        name = topic.info.name
        if not self._saved.knows(topic):
            yield f"{name} keeps its timestamp settings: those of its source are not known"
        overridden = self._saved.overridden(topic)
        if risky := {k: v for k, v in overridden.items() if k not in FOREIGN_TIMES}:
            yield (
                f"{name} does not get {_listed(risky)} back, which could lose records: "
                "alter the topic if you want that"
            )


def _changes(values: Mapping[str, FormerValue]) -> SettingChanges:
    return {name: None if former.is_inherited else former.value for name, former in values.items()}


def _listed(values: Mapping[str, FormerValue]) -> str:
    return ", ".join(f"{name}={former.value}" for name, former in values.items())
