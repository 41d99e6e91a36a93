"""Reads the positions of the consumer groups that are at home here, for other regions.

The nodes of a region share the polling by a hash of the group's name. All of them poll a group
that reads mirror topics, because only a partition's owner can translate its offset.
"""

import asyncio
import math
import uuid
import zlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from connectors.log import ConsumerGroups, GroupCommits, ListedGroup, Log, TopicDescription
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, LogUnavailableError
from streams.mirror.groups.home_positions import OWN, HomeGroup, HomePosition
from streams.mirror.groups.homes import Homes, matches
from streams.mirror.groups.internal_topics import Commits, InternalTopic, InternalTopics
from streams.mirror.groups.rotation import Rotation
from streams.mirror.groups.rounds import Rounds
from streams.mirror.groups.state_check import INTERNAL_ENDS, answer_internal_ends
from streams.mirror.model.origin import Origin
from streams.mirror.model.timing import now_s
from streams.mirror.protocol.queries import Json
from streams.mirror.translation.translator import Topics, Translator, described, is_compacted
from streams.ownership.assignment import Share
from streams.security.kafka_access import group_of

REPORTS_MAX: Final = 64  # kept so that a peer gets only the changes since the one it has
UNSHARED_S: Final = 30.0  # polling is not shared for so long after a look at whole slots
HIDDEN_S: Final = 60.0  # between questions about an unlisted group: Kafka logs each denial
TOPICS_S: Final = 30.0  # between lists of all topics, unless a peer wants a fresh answer

Progress = GroupCommits | tuple[str, ...] | LogError
"""What Kafka says of a group: its commits or, of a share group, its topics."""
Select = Callable[[dict[str, HomeGroup], Sequence[str]], dict[str, HomeGroup]]
"""Returns what to report of the groups that match a query's patterns."""

_Inputs = tuple[ListedGroup, Progress, tuple[str, ...]]  # the last are its internal topics

_HIDDEN: Final = ListedGroup(has_members=False, protocol="(hidden)")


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
        self._is_current = False
        self._rotation = Rotation()
        self._inputs: dict[str, _Inputs] = {}  # of `groups`
        self._internal = InternalTopics()
        self._listed_s = -math.inf
        self._unlisted: dict[str, tuple[float, bool]] = {}  # when we asked, and if it is hidden
        self._only_local: set[str] = set()  # groups that read no mirror topic
        self._share: Share | None = None  # of the last poll
        self._unshared_until_s = 0.0
        self._reports: dict[str, dict[str, HomeGroup]] = {}  # by version, oldest first
        handlers = translator.inspector.queries.handlers
        handlers["groups"] = self._answer
        handlers[INTERNAL_ENDS] = partial(answer_internal_ends, log_, translator)

    async def look(
        self, patterns: Sequence[str] = ("*",), *, whole_slots: bool = False, is_poll: bool = False
    ) -> None:
        """Read what groups have committed by now; raises LogError.

        Args:
            patterns: Which groups.
            whole_slots: Also translate other nodes' partitions of the slots that we hold, for a
                peer that takes a slot's offsets only from the node that holds it.
            is_poll: Only this node's share of the groups, where they have changed or are due.
        """
        if whole_slots:
            self._unshared_until_s = now_s() + UNSHARED_S
        async with self._looking:
            try:
                await self._read(patterns, whole_slots=whole_slots, is_poll=is_poll)
            except LogError:
                self._is_current = False
                raise
            self._is_current = True

    async def _read(self, patterns: Sequence[str], *, whole_slots: bool, is_poll: bool) -> None:
        if not self._homes.is_complete:
            raise LogUnavailableError("this node has not read dwcp.settings yet: try again")
        share = self._translator.workload.duty.share if now_s() >= self._unshared_until_s else None
        active: dict[str, ListedGroup] = {}
        changed: dict[str, _Inputs] = {}
        due = set[str]()
        if self._region in self._homes.regions(*patterns):
            async with self._log.consumer_groups() as kafka:
                # Members first: the offsets of a group that had none are final.
                listed = await kafka.listed()
                hidden = await self._hidden(kafka, listed, patterns, is_poll=is_poll)
                named = self._homes.spelled(patterns)
                active = {
                    name: ListedGroup(False, OWN) if self._is_own(name) else group  # noqa: FBT003
                    for name, group in (listed | hidden).items()
                    if self._is_selected(name, patterns)
                    and (name in named or not self._is_own(name))
                }
                due = self._rotation.due(active) if is_poll and share == self._share else {*active}
                due |= active.keys() - self._only_local
                polled = {
                    n: group for n, group in active.items() if n in due or self._polls(n, share)
                }
                progress = await _progress(kafka, polled)
                internal = await self._internal_topics(kafka, listed, progress, is_poll=is_poll)
                for name, result in progress.items():
                    inputs = (active[name], result, internal.get(name, ()))
                    if name in due or self._inputs.get(name) != inputs:
                        changed[name] = inputs
        results = (result for _, result, _ in changed.values() if isinstance(result, GroupCommits))
        names = sorted({topic for result in results for topic, _ in result.commits})
        topics = await self._log.inspect_topics(names) if names else {}
        fresh = {}
        for name, (listed_group, result, own_topics) in changed.items():
            await asyncio.sleep(0)  # many groups would hold up records
            group = await self._group(listed_group, result, topics, whole_slots=whole_slots)
            own = (*(InternalTopic(t, *self._translator.origin_of(t)) for t in own_topics),)
            fresh[name] = group._replace(has_joined=listed_group.has_members, internal_topics=own)
        kept = {
            n: group for n, group in self.groups.items() if n in active or not matches(n, *patterns)
        }
        self.groups = kept | fresh
        self._inputs = {name: self._inputs[name] for name in kept} | changed
        self._only_local &= kept.keys() - fresh.keys()
        self._only_local.update(name for name in fresh if self._is_only_local(fresh[name]))
        if is_poll:
            self._share = share
            self._rotation.note_changes(changed.keys() - due)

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
        if names and not (is_poll and now_s() - self._listed_s < TOPICS_S):
            self._internal, self._listed_s = InternalTopics(await self._log.list_topics()), now_s()
        rivals = {rival for name in names for rival in self._internal.rivals(name)}
        for name, result in (await kafka.commits_of(rivals & listed.keys() - {*progress})).items():
            if isinstance(result, GroupCommits):
                commits[name] = result.commits
        return {name: self._internal.of(name, listed, commits) for name in names}

    async def _hidden(
        self,
        kafka: ConsumerGroups,
        listed: Mapping[str, ListedGroup],
        patterns: Sequence[str],
        *,
        is_poll: bool,
    ) -> dict[str, ListedGroup]:
        """Find the named groups that Kafka may be leaving out because we may not describe them."""
        named = self._homes.spelled(patterns)
        missing = {name for name in named - listed.keys() if self._is_selected(name, patterns)}
        since_s = now_s() - HIDDEN_S
        self._unlisted = {name: last for name, last in self._unlisted.items() if last[0] > since_s}
        if asked := missing - self._unlisted.keys() if is_poll else missing:
            denied = await kafka.denied(asked)
            self._unlisted |= {name: (now_s(), name in denied) for name in asked}
        return {name: _HIDDEN for name in missing if self._unlisted[name][1]}

    async def _group(
        self, listed: ListedGroup, result: Progress, topics: Topics, *, whole_slots: bool
    ) -> HomeGroup:
        has_members, protocol = listed
        if isinstance(result, LogError):
            return HomeGroup(has_members, error=str(result))
        if not isinstance(result, GroupCommits):
            origins = (*map(self._translator.origin_of, result),)
            return HomeGroup(has_members, protocol=protocol, other_topics=origins)
        # Like a member, an open transaction means that the offsets are not final.
        is_final = not (has_members or result.is_pending)
        workload, positions = self._translator.workload, self._untranslated(result.commits, topics)
        for origin, position in positions.items():
            is_held = whole_slots and workload.duty.slot_of(origin.partition) in workload.held
            if position.is_owner or is_held or origin.region == self._region:
                positions[origin] = await self._translated(
                    origin, position, topics, is_final=is_final
                )
        return HomeGroup(not is_final, positions, protocol=protocol)

    def _is_only_local(self, group: HomeGroup) -> bool:
        return not group.error and all(
            origin.region == self._region and not position.error
            for origin, position in group.positions.items()
        )

    def _polls(self, group: str, share: Share | None) -> bool:
        if share is None or group not in self._only_local:
            return True
        return zlib.crc32(group.encode()) % share.total == share.number

    def _is_selected(self, group: str, patterns: Sequence[str]) -> bool:
        return matches(group, *patterns) and self._homes.is_from(group, self._region)

    def _is_own(self, group: str) -> bool:
        ours = group_of(self._region)
        return group == ours or group.startswith(f"{ours}-from-")

    def _untranslated(self, commits: Commits, topics: Topics) -> dict[Origin, HomePosition]:
        """Return every partition of the topics in which a group has committed."""
        partitions = {tp for tp in commits if tp[0] in topics}
        origins = {name: self._translator.origin_of(name) for name in {tp[0] for tp in partitions}}
        for name in origins:
            if isinstance(topic := topics[name], TopicDescription):
                partitions.update((name, number) for number in range(topic.info.partition_count))
        positions = {}
        for name, partition in sorted(partitions):
            origin = Origin(*origins[name], partition)
            offset, metadata = commits.get((name, partition), (None, ""))
            is_owner = self._translator.workload.owns(*origin)
            positions[origin] = HomePosition(None, name, offset, metadata, is_owner=is_owner)
        return positions

    async def _translated(
        self, origin: Origin, position: HomePosition, topics: Topics, *, is_final: bool
    ) -> HomePosition:
        committed = position.committed or 0
        try:
            topic = described(topics, position.name)
            if origin.region == self._region:
                return position._replace(
                    offset=committed, topic_id=topic.info.topic_id, is_compacted=is_compacted(topic)
                )
            position = position._replace(is_compacted=is_compacted(topic))
            copy = await self._translator.copy(origin, topic, up_to=committed)
            offset, _ = await self._translator.locate(
                copy, committed, in_copy=True, is_final=is_final
            )
        except LogError as error:
            return position._replace(error=f"in {self._region}: {error}")
        reached = copy.position
        return position._replace(offset=offset, topic_id=reached.topic_id, copied_to=reached.offset)

    async def _answer(self, peer: str, query: Json) -> Json:
        """Report the groups of some patterns, as changes to a report that the peer has."""
        if not self._is_current:
            async with self._looking:  # a poll in progress may make a look of our own needless
                pass
        patterns, share = [*map(str, query["patterns"])], self._share
        if query["is_fresh"] or not self._is_current:
            await self._rounds.join(*patterns)
            share = None
        groups = {
            name: self._visible_to(peer, group)
            for name, group in self.groups.items()
            if self._polls(name, share)
            and self._is_selected(name, patterns)
            # An older peer would take our own groups for consumers that cannot move.
            and (group.protocol != OWN or query.get("knows_protocols"))
        }
        groups = self._select(groups, patterns)
        base = next((version for version in query["versions"] if version in self._reports), "")
        before, version = self._reports.pop(base, {}), uuid.uuid4().hex
        if "*" in patterns:  # peers keep no others
            self._reports[version] = groups
        elif base:
            self._reports[base], base, before = before, "", {}
        if len(self._reports) > REPORTS_MAX:
            del self._reports[next(iter(self._reports))]
        return {
            "version": version,
            "base": base,
            "share": share,
            "groups": {name: g.to_json() for name, g in groups.items() if g != before.get(name)},
            "removed": sorted(before.keys() - groups.keys()),
        }

    def _visible_to(self, peer: str, group: HomeGroup) -> HomeGroup:
        """Commit metadata is the application's data, so it stays where its topic must stay."""
        refusal = self._translator.inspector.refusal
        withheld = {
            origin: position._replace(metadata="")
            for origin, position in group.positions.items()
            if position.metadata and refusal(position.name, peer)
        }
        return group._replace(positions={**group.positions, **withheld}) if withheld else group


async def _progress(
    kafka: ConsumerGroups, groups: Mapping[str, ListedGroup]
) -> dict[str, Progress]:
    progress: dict[str, Progress] = {}
    consumers, sharing = [], []
    for name, group in groups.items():
        if group is _HIDDEN:
            progress[name] = KafkaAccessError("Kafka hides it, if it exists: grant DESCRIBE on it")
        elif group.protocol == OWN:
            progress[name] = GroupCommits({})
        elif group.is_share_group:
            sharing.append(name)
        else:
            consumers.append(name)
    progress.update(await kafka.commits_of(consumers))
    progress.update(await kafka.share_topics_of(sharing))
    return progress
