"""Finds where other files, or commands, disagree with a process's file about its topics."""

import math
from collections.abc import Iterable
from typing import Final

from connectors.log import Log
from connectors.retries import Retries
from connectors.timing import now_s
from streams.mirror.rules.store import RuleStore
from streams.mirror.settings import MirrorSettings
from streams.mirror.sharing.roster import Roster
from streams.mirror.topics.topic import MirroredTopic
from streams.security.kafka_access import sources_of_group

GROUPS_S: Final = 20.0  # between looks at the cluster's consumer groups


class Conflicts:
    """For the topics of one source region."""

    def __init__(self, log_: Log, settings: MirrorSettings, rules: RuleStore, source: str) -> None:
        self._log = log_
        self._settings = settings
        self._rules = rules
        self._source = source
        self._rival_groups: list[str] = []
        self._looked_s = -math.inf

    def note(self, topics: Iterable[MirroredTopic], roster: Roster) -> None:
        """Give each topic the conflicts that concern it."""
        overrides = self._rules.overrides()
        excluded = {
            o.topic: o.text for o in overrides if o.source == self._source and o.is_excluded
        }
        rivals = [
            f"the processes of group {group} mirror {self._source} too, and fence this one: files "
            "for one source must have the same set of sources"
            for group in self._rival_groups
        ]
        for topic in topics:
            copiers = roster.copiers(self._source, topic.name)
            texts = (copiers.conflict, excluded.get(topic.rule.topic), *rivals)
            topic.conflicts = (*filter(None, texts),)

    async def look_for_rivals(self) -> None:
        """A file with other sources has another group, but the same claims in `dwcp.mirror`."""
        region, group_id = self._settings.region, self._settings.group_id
        if not sources_of_group(region, group_id) or now_s() < self._looked_s + GROUPS_S:
            return
        self._looked_s = now_s()
        with Retries("mirror.groups_unknown", is_optional=True).occasion():
            async with self._log.consumer_groups() as groups:
                active = await groups.active()
            others = (group for group, has_members in active.items() if has_members)
            self._rival_groups = sorted(
                group
                for group in others
                if group != group_id and self._source in sources_of_group(region, group)
            )
