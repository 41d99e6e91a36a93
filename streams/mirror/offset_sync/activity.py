"""Tells which consumer groups are likely to commit soon, and how often to ask for them. Pure.

Kafka announces no commit, so it has to be asked. Only busy groups are asked for often, so that an
idle mirror pays nothing for it. A group is busy for a while after its offsets or members have
changed. One that may be running is also busy after new records in its topics.

So the commit of a group that is not busy takes up to 3 s. Many partitions, many groups or a slow
round trip stretch the period, up to 1.5 s. That is also the period while a node of the home is not
linked. Without a link, each question takes up to four round trips to the source's Kafka.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from streams.mirror.groups.home_positions import HomeGroup

BUSY_S: Final = 12.0  # two intervals of Kafka's default `auto.commit.interval.ms`, and some more
RUNNING_S: Final = 600.0  # after its last commit, a group without members may still have a reader
PERIOD_MIN_S: Final = 0.2
# Each of these stretches the period, so that the work of a second is bounded.
READ_PER_S: Final = 4_000  # partitions of busy groups, which the home reads from Kafka
COMPARED_PER_S: Final = 40_000  # partitions of all groups, which both ends compare
CARRIED_PER_S: Final = 250  # groups, each of which takes a commit here

_Topic = tuple[str, str]  # its region and its name there


class _Seen(NamedTuple):
    """A group's last report.

    Attributes:
        changed_s: When its offsets or members last changed.
        running_until_s: Until when it is taken to have a reader, unless it changes again.
    """

    group: HomeGroup
    topics: frozenset[_Topic]
    changed_s: float
    running_until_s: float


class Activity:
    """The groups of other regions, and the records that arrive from there."""

    def __init__(self) -> None:
        self._seen: dict[str, dict[str, _Seen]] = {}  # by home
        self._records_s: dict[_Topic, float] = {}  # of the topics that groups read

    def see(self, home: str, groups: Mapping[str, HomeGroup], now_s: float) -> set[str]:
        """Note all groups of a region; returns those whose offsets or members have changed."""
        is_first_report = home not in self._seen
        known = self._seen.get(home, {})
        seen = self._seen[home] = {name: known[name] for name in groups if name in known}
        changed = {
            name
            for name, group in groups.items()
            if name not in known or not _is_same_progress(known[name].group, group)
        }
        for name in changed:
            group = groups[name]
            topics = frozenset((origin.region, origin.topic) for origin in group.positions)
            changed_s = -math.inf if is_first_report and not group.has_members else now_s
            running_until_s = math.inf if group.has_members else now_s + RUNNING_S
            seen[name] = _Seen(group, topics, changed_s, running_until_s)
        if changed or len(seen) < len(known):
            self._keep_topics()
        return changed

    def note_records(self, region: str, topic: str, now_s: float) -> bool:
        """Note new records; returns whether they end a silence in a topic that groups read."""
        last_s = self._records_s.get((region, topic))
        if last_s is None:
            return False
        self._records_s[region, topic] = now_s
        return now_s - last_s >= BUSY_S

    def busy(self, home: str, now_s: float) -> list[str]:
        """Return the busy groups of a region."""
        since_s = now_s - BUSY_S

        def has_records(seen: _Seen) -> bool:
            return any(self._records_s[topic] > since_s for topic in seen.topics)

        return [
            name
            for name, seen in self._seen.get(home, {}).items()
            if seen.changed_s > since_s or (now_s < seen.running_until_s and has_records(seen))
        ]

    def period_s(self, busy: Mapping[str, list[str]], carried_count: int) -> float:
        """Return the time between two rounds, given the busy groups by home and the last round."""
        read_count = compared_count = 0
        for home, names in busy.items():
            seen = self._seen[home]
            read_count += sum(_size(seen[name].group) for name in names)
            compared_count += sum(_size(other.group) for other in seen.values())
        return max(
            PERIOD_MIN_S,
            read_count / READ_PER_S,
            compared_count / COMPARED_PER_S,
            carried_count / CARRIED_PER_S,
        )

    def _keep_topics(self) -> None:
        self._records_s = {
            topic: self._records_s.get(topic, -math.inf)
            for groups in self._seen.values()
            for seen in groups.values()
            for topic in seen.topics
        }


def _is_same_progress(before: HomeGroup, group: HomeGroup) -> bool:
    """A report also changes when the copy that a group reads at its home grows."""
    if before == group:
        return True
    return before.has_members == group.has_members and before.offsets == group.offsets


def _size(group: HomeGroup) -> int:
    return max(1, len(group.positions))
