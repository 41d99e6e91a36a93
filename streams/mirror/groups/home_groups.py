"""Keeps the positions of the consumer groups that are at home here current, for other regions.

The nodes of a region share the polling by a hash of the group's name. All of them poll a group
that reads mirror topics, because only a partition's owner can translate its offset. Between
polls, a node reads the groups that a peer calls busy.
"""

import asyncio
import contextlib
import zlib
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from connectors.log import GroupCommits, Log
from connectors.timing import ROUND_ERRORS, now_s
from schemas.errors import LogError, LogUnavailableError
from streams.links.io.queries import Json
from streams.mirror.groups.group_reader import GroupReader, GroupReading
from streams.mirror.groups.home_positions import OWN, HomeGroup
from streams.mirror.groups.homes import Homes, matches
from streams.mirror.groups.origin_offsets import translate_group
from streams.mirror.groups.rotation import Rotation
from streams.mirror.groups.rounds import Rounds
from streams.mirror.groups.sent_reports import SentReports
from streams.mirror.groups.state_check import answer_internal_ends
from streams.mirror.protocol import query_kinds
from streams.mirror.translation.translator import Translator
from streams.ownership.assignment import Share

RECENT_S: Final = 0.1  # a busy group is not read again so soon, however many peers ask
BUSY_WAIT_S: Final = 2.0  # for Kafka; then a peer gets what the last poll has found

Select = Callable[[dict[str, HomeGroup], Sequence[str]], dict[str, HomeGroup]]
"""Returns what to report of the groups that match a query's patterns."""


class _Changes(NamedTuple):
    """What one look has found.

    Attributes:
        selected: All groups that match, whether they were read or not.
        read: Those that were.
        due: Those that are translated again even if Kafka says the same as before.
        readings: Of the groups that are due or have changed.
    """

    selected: set[str]
    read: set[str]
    due: set[str]
    readings: dict[str, GroupReading]


class HomeGroups:
    """The home's end of the offset sync; `groups` is the result of the last `look`."""

    def __init__(
        self,
        region: str,
        log_: Log,
        homes: Homes,
        translator: Translator,
        select: Select = lambda groups, _: groups,
    ) -> None:
        self.groups: dict[str, HomeGroup] = {}
        self._region = region
        self._log = log_
        self._homes = homes
        self._translator = translator
        self._select = select
        self._looking = asyncio.Lock()
        self._rounds = Rounds(self.look)
        self._busy_rounds = Rounds(self._look_at_busy)
        self._recent: Collection[str] = ()  # the groups that the last look has read
        self._recent_until_s = 0.0
        self._is_current = False
        self._rotation = Rotation()
        self._reader = GroupReader(region, log_, homes)
        self._readings: dict[str, GroupReading] = {}  # behind `groups`
        self._only_local: set[str] = set()  # groups that read no mirror topic
        self._share: Share | None = None  # of the last poll
        self._reports = SentReports()
        handlers = translator.inspector.queries.handlers
        handlers[query_kinds.GROUPS] = self._answer
        handlers[query_kinds.INTERNAL_ENDS] = partial(answer_internal_ends, log_, translator)

    async def look(self, patterns: Sequence[str] = ("*",), *, is_poll: bool = False) -> None:
        """Read what groups have committed by now; raises LogError.

        Args:
            patterns: Which groups.
            is_poll: Only this node's share of the groups, where they have changed or are due.
        """
        async with self._looking:
            try:
                await self._refresh(patterns, is_poll=is_poll)
            except LogError:
                self._is_current = False
                raise
            self._is_current = True

    async def _refresh(self, patterns: Sequence[str], *, is_poll: bool) -> None:
        if not self._homes.is_complete:
            raise LogUnavailableError("this node has not read dwcp.settings yet: try again")
        share = self._translator.workload.duty.share
        changes = await self._read_changes(patterns, share, is_poll=is_poll)
        fresh = await self._translate(changes.readings)
        kept = {
            name: group
            for name, group in self.groups.items()
            if name in changes.selected or not matches(name, *patterns)
        }
        self.groups = kept
        self._readings = {name: self._readings[name] for name in kept}
        self._only_local &= kept.keys()
        self._store(changes.read, changes.readings, fresh)
        if is_poll:
            self._share = share
            self._rotation.note_changes(fresh.keys() - changes.due)

    async def _look_at_busy(self, names: Sequence[str]) -> None:
        """Read only the commits of some groups. Polls find their members, and their errors."""
        async with self._looking:
            recent = self._recent if now_s() < self._recent_until_s else ()
            unread = [name for name in names if name not in recent and self._reads_commits(name)]
            if not unread:
                return
            async with self._log.consumer_groups() as kafka:
                commits = await kafka.commits_of(unread)
            readings = {
                name: self._readings[name]._replace(progress=progress)
                for name, progress in commits.items()
                if isinstance(progress, GroupCommits) and progress != self._readings[name].progress
            }
            self._store({*unread}, readings, await self._translate(readings))
            self._rotation.note_changes(readings)

    def _reads_commits(self, name: str) -> bool:
        """Tell whether this node polls a group, and has found it to have commits."""
        reading = self._readings.get(name)
        if reading is None or reading.listed.protocol == OWN:
            return False
        return isinstance(reading.progress, GroupCommits) and self._polls(name, self._share)

    def _store(
        self, read: set[str], readings: dict[str, GroupReading], groups: dict[str, HomeGroup]
    ) -> None:
        """Note which groups a look has read, and those of them that it has translated."""
        self._recent, self._recent_until_s = read, now_s() + RECENT_S
        self.groups = self.groups | groups
        self._readings |= readings
        self._only_local -= groups.keys()
        self._only_local.update(name for name in groups if self._is_only_local(groups[name]))

    async def _read_changes(
        self, patterns: Sequence[str], share: Share | None, *, is_poll: bool
    ) -> _Changes:
        if self._region not in self._homes.regions(*patterns):
            return _Changes(set(), set(), set(), {})
        async with self._log.consumer_groups() as kafka:
            # Members first: the offsets of a group that had none are final.
            listed = await kafka.listed()
            selected = await self._reader.select(kafka, listed, patterns, is_poll=is_poll)
            due = set(selected)
            if is_poll and share == self._share:
                due = self._rotation.due(selected) | (selected.keys() - self._only_local)
            polled = {
                name: group
                for name, group in selected.items()
                if name in due or self._polls(name, share)
            }
            readings = await self._reader.read(kafka, listed, polled, is_poll=is_poll)
        changed = {
            name: reading
            for name, reading in readings.items()
            if name in due or reading != self._readings.get(name)
        }
        return _Changes(set(selected), set(readings), due, changed)

    async def _translate(self, readings: Mapping[str, GroupReading]) -> dict[str, HomeGroup]:
        topic_names = {
            topic
            for reading in readings.values()
            if isinstance(reading.progress, GroupCommits)
            for topic, _ in reading.progress.commits
        }
        topics = await self._log.inspect_topics(sorted(topic_names)) if topic_names else {}
        groups = {}
        for name, reading in readings.items():
            await asyncio.sleep(0)  # many groups would hold up records
            groups[name] = await translate_group(self._translator, reading, topics)
        return groups

    def _is_only_local(self, group: HomeGroup) -> bool:
        return not group.error and all(
            origin.region == self._region and not position.error
            for origin, position in group.positions.items()
        )

    def _polls(self, group: str, share: Share | None) -> bool:
        if share is None or group not in self._only_local:
            return True
        return zlib.crc32(group.encode()) % share.total == share.number

    async def _answer(self, peer: str, query: Json) -> Json:
        """Report the groups of some patterns, as changes to a report that the peer has."""
        if not self._is_current:
            async with self._looking:  # a poll in progress may make a look of our own needless
                pass
        patterns = [*map(str, query["patterns"])]
        if query["is_fresh"] or not self._is_current:
            await self._rounds.join(*patterns)
            share = None
        else:
            await self._await_busy([*map(str, query.get("busy", ()))])
            share = self._share
        groups = {
            name: self._visible_to(peer, group)
            for name, group in self.groups.items()
            if self._polls(name, share) and self._reader.is_selected(name, patterns)
        }
        groups = self._select(groups, patterns)
        report = self._reports.changes(groups, query["versions"], is_complete="*" in patterns)
        return report | {"share": share}

    async def _await_busy(self, names: Sequence[str]) -> None:
        if names:
            with contextlib.suppress(TimeoutError, *ROUND_ERRORS):  # the next poll reports it
                async with asyncio.timeout(BUSY_WAIT_S):
                    await self._busy_rounds.join(*names)

    def _visible_to(self, peer: str, group: HomeGroup) -> HomeGroup:
        """Commit metadata is the application's data, so it stays where its topic must stay."""
        refusal = self._translator.inspector.refusal
        withheld = {
            origin: position._replace(metadata="")
            for origin, position in group.positions.items()
            if position.metadata and refusal(position.name, peer)
        }
        return group._replace(positions={**group.positions, **withheld}) if withheld else group
