"""Asks Kafka which of the selected consumer groups exist here, and what they have committed."""

import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from connectors.log import ConsumerGroups, GroupCommits, ListedGroup, Log
from connectors.timing import now_s
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError
from streams.mirror.groups.home_positions import OWN
from streams.mirror.groups.homes import Homes, matches
from streams.mirror.groups.internal_topics import InternalTopics
from streams.security.kafka_access import group_of

HIDDEN_S: Final = 60.0  # between questions about an unlisted group: Kafka logs each denial
TOPICS_S: Final = 30.0  # between lists of all topics, unless a peer wants a fresh answer

Progress = GroupCommits | tuple[str, ...] | LogError
"""What Kafka says of a group: its commits or, of a share group, its topics."""

_HIDDEN: Final = ListedGroup(has_members=False, protocol="(hidden)")


class GroupReading(NamedTuple):
    """What Kafka holds of one group."""

    listed: ListedGroup
    progress: Progress
    internal_topics: tuple[str, ...]


class _Unlisted(NamedTuple):
    asked_s: float
    is_hidden: bool


class GroupReader:
    """A poll may use recent answers about topics and permissions. Coroutines raise LogError."""

    def __init__(self, region: str, log_: Log, homes: Homes) -> None:
        self._region = region
        self._log = log_
        self._homes = homes
        self._internal = InternalTopics()
        self._topics_listed_s = -math.inf
        self._unlisted: dict[str, _Unlisted] = {}

    def is_selected(self, group: str, patterns: Sequence[str]) -> bool:
        """Tell whether a group matches, and is at home here."""
        return matches(group, *patterns) and self._homes.is_from(group, self._region)

    async def select(
        self,
        kafka: ConsumerGroups,
        listed: Mapping[str, ListedGroup],
        patterns: Sequence[str],
        *,
        is_poll: bool,
    ) -> dict[str, ListedGroup]:
        """Return the groups to report. Hidden ones and DWCP's own count only if they are named."""
        named = self._homes.spelled(patterns)
        missing = {name for name in named - listed.keys() if self.is_selected(name, patterns)}
        hidden = await self._hidden(kafka, missing, is_poll=is_poll)
        selected = {}
        for name, group in {**listed, **hidden}.items():
            if not self.is_selected(name, patterns):
                continue
            if not self._is_own(name):
                selected[name] = group
            elif name in named:
                selected[name] = ListedGroup(has_members=False, protocol=OWN)
        return selected

    async def read(
        self,
        kafka: ConsumerGroups,
        listed: Mapping[str, ListedGroup],
        groups: Mapping[str, ListedGroup],
        *,
        is_poll: bool,
    ) -> dict[str, GroupReading]:
        """Read some of the selected groups; `listed` has all groups of the cluster."""
        progress = await _progress(kafka, groups)
        internal = await self._internal_topics(kafka, listed, progress, is_poll=is_poll)
        return {
            name: GroupReading(groups[name], progress[name], internal.get(name, ()))
            for name in progress
        }

    async def _internal_topics(
        self,
        kafka: ConsumerGroups,
        listed: Mapping[str, ListedGroup],
        progress: Mapping[str, Progress],
        *,
        is_poll: bool,
    ) -> dict[str, tuple[str, ...]]:
        """Return the internal topics of those groups that have committed offsets."""
        commits = {n: p.commits for n, p in progress.items() if isinstance(p, GroupCommits)}
        names = [name for name in commits if commits[name]]
        if names and not (is_poll and now_s() - self._topics_listed_s < TOPICS_S):
            self._internal = InternalTopics(await self._log.list_topics())
            self._topics_listed_s = now_s()
        rivals = {rival for name in names for rival in self._internal.rivals(name)}
        for name, result in (await kafka.commits_of(rivals & listed.keys() - {*progress})).items():
            if isinstance(result, GroupCommits):
                commits[name] = result.commits
        return {name: self._internal.of(name, listed, commits) for name in names}

    async def _hidden(
        self, kafka: ConsumerGroups, missing: set[str], *, is_poll: bool
    ) -> dict[str, ListedGroup]:
        """Find the groups that Kafka may be leaving out because we may not describe them."""
        since_s = now_s() - HIDDEN_S
        self._unlisted = {
            name: last for name, last in self._unlisted.items() if last.asked_s > since_s
        }
        to_ask = missing - self._unlisted.keys() if is_poll else missing
        if to_ask:
            denied = await kafka.denied(to_ask)
            self._unlisted |= {name: _Unlisted(now_s(), name in denied) for name in to_ask}
        return {name: _HIDDEN for name in missing if self._unlisted[name].is_hidden}

    def _is_own(self, group: str) -> bool:
        ours = group_of(self._region)
        return group == ours or group.startswith(f"{ours}-from-")


async def _progress(
    kafka: ConsumerGroups, groups: Mapping[str, ListedGroup]
) -> dict[str, Progress]:
    progress: dict[str, Progress] = {}
    consumers = []
    share_groups = []
    for name, group in groups.items():
        if group is _HIDDEN:
            progress[name] = KafkaAccessError("Kafka hides it, if it exists: grant DESCRIBE on it")
        elif group.protocol == OWN:
            progress[name] = GroupCommits({})
        elif group.is_share_group:
            share_groups.append(name)
        else:
            consumers.append(name)
    progress.update(await kafka.commits_of(consumers))
    progress.update(await kafka.share_topics_of(share_groups))
    return progress
