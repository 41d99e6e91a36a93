"""Which topics hold the state of a Kafka Streams application. Pure.

Its `application.id` is its group, and the names of its internal topics begin with it. Ids may
contain dashes, so a name alone can fit several groups: `app-2-counts-changelog` fits `app` too.
"""

import base64
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from connectors.log import GroupCommit, TopicPartition

_INTERNAL: Final = re.compile(r"(.+-.+)-(?:changelog|repartition|(?i:subscription)-.+-topic)")

Commits = Mapping[TopicPartition, GroupCommit]


class InternalTopic(NamedTuple):
    """A topic by the name that the application uses, and the region and name of its origin."""

    name: str
    region: str
    topic: str


def is_changelog(topic: str) -> bool:
    """Tell an internal topic that is restored from its start from one that the group consumes."""
    return topic.endswith("-changelog")


class InternalTopics:
    """The topics of a cluster that are named like internal ones."""

    def __init__(self, topics: Iterable[str] = ()) -> None:
        self._ids: dict[str, list[str]] = {}  # that fit each topic, shortest first
        self._topics: defaultdict[str, list[str]] = defaultdict(list)  # that fit each id
        for match in filter(None, map(_INTERNAL.fullmatch, sorted(topics))):
            topic, stem = match[0], match[1]
            self._ids[topic] = [stem[:at] for at in range(1, len(stem)) if stem[at] == "-"]
            for id_ in self._ids[topic]:
                self._topics[id_].append(topic)

    def rivals(self, group: str) -> set[str]:
        """Return the longer ids that fit a topic which fits this group."""
        return {id_ for topic in self._topics.get(group, ()) for id_ in self._longer(topic, group)}

    def of(
        self, group: str, groups: Collection[str], commits: Mapping[str, Commits]
    ) -> tuple[str, ...]:
        """Return a group's internal topics.

        Args:
            group: Its name.
            groups: All of the cluster. The longest id wins a topic, unless the commits show that
                only the shorter one is a Streams application.
            commits: Of the group, and of its `rivals` where they are known.
        """
        own = commits.get(group, {})
        consumed = {topic for topic, _ in own}

        def has_claim(rival: str) -> bool:
            is_plain = bool(commits.get(rival)) and not _is_from_streams(commits[rival])
            return rival in groups and not (is_plain and _is_from_streams(own))

        def is_own(topic: str) -> bool:
            if topic in consumed:  # Streams commits nothing on its changelogs
                return not is_changelog(topic)
            return not any(map(has_claim, self._longer(topic, group)))

        return (*filter(is_own, self._topics.get(group, ())),)

    def _longer(self, topic: str, group: str) -> list[str]:
        return [id_ for id_ in self._ids[topic] if len(id_) > len(group)]


def _is_from_streams(commits: Commits) -> bool:
    """Streams stores a version byte and the partition's time with each offset, in Base64."""
    for commit in commits.values():
        try:
            data = base64.b64decode(commit.metadata, validate=True)
        except ValueError:
            continue
        if len(data) >= 9 and data[0] in (1, 2):  # noqa: PLR2004 - a byte and an int64
            return True
    return False
