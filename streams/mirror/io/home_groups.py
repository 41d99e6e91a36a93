"""Reads the positions of the consumer groups that are at home here, for other regions."""

import asyncio
import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace

from connectors.log import GroupCommit, Log, TopicDescription, TopicPartition
from schemas.errors import LogError, LogUnavailableError
from streams.kafka_access import group_of
from streams.mirror.group_positions import HomeGroup, HomePosition
from streams.mirror.groups import Homes, Origin, matches
from streams.mirror.io.queries import Json
from streams.mirror.io.rounds import Rounds, for_each
from streams.mirror.io.translator import Topics, Translator, described, is_compacted

Commits = Mapping[TopicPartition, GroupCommit]


class HomeGroups:
    """The home's end of the offset sync; `groups` is the result of the last `look`."""

    def __init__(self, region: str, log_: Log, homes: Homes, translator: Translator) -> None:
        self.groups: dict[str, HomeGroup] = {}
        self._region = region
        self._log = log_
        self._homes = homes
        self._translator = translator
        self._looking = asyncio.Lock()
        self._rounds = Rounds(self.look)
        self._is_current = False
        translator.inspector.queries.handlers["groups"] = self._answer

    async def look(self, patterns: Sequence[str] = ("*",), *, for_old_peer: bool = False) -> None:
        """Read what groups have committed by now; raises LogError.

        Args:
            patterns: Which groups.
            for_old_peer: Also translate other nodes' partitions of the slots that we hold. Release
                0.1.0 takes a slot's offsets only from the node that holds its state partition.
        """
        async with self._looking:
            try:
                fresh = await self._read(patterns, for_old_peer=for_old_peer)
            except LogError:
                self._is_current = False
                raise
            others = {name: g for name, g in self.groups.items() if not matches(name, *patterns)}
            self.groups, self._is_current = others | fresh, True

    async def _read(self, patterns: Sequence[str], *, for_old_peer: bool) -> dict[str, HomeGroup]:
        if not self._homes.is_complete:
            raise LogUnavailableError("this node has not read dwcp.settings yet: try again")
        if self._region not in self._homes.regions(*patterns):
            return {}
        commits: dict[str, Commits] = {}

        async def read_commits(name: str) -> None:
            try:
                # Like a member, an open transaction means that the offsets are not final.
                if not groups[name].has_members and await kafka.has_pending_commit(name):
                    groups[name] = HomeGroup(has_members=True)
                commits[name] = await kafka.commits(name)
            except LogError as error:
                groups[name] = replace(groups[name], error=str(error))

        async with self._log.consumer_groups() as kafka:
            # Members first: the offsets of a group that had none are final.
            groups = {
                name: HomeGroup(has_members)
                for name, has_members in (await kafka.active()).items()
                if matches(name, *patterns) and self._is_at_home(name)
            }
            await for_each(groups, read_commits)
        names = sorted({topic for committed in commits.values() for topic, _ in committed})
        topics = await self._log.inspect_topics(names) if names else {}
        for name, committed in commits.items():
            is_final, positions = not groups[name].has_members, {}
            for origin, position in self._untranslated(committed, topics).items():
                slots = self._translator.slots
                is_held = for_old_peer and slots.number(origin.partition) in slots.held
                if position.is_owner or is_held or origin.region == self._region:
                    positions[origin] = await self._translated(
                        origin, position, topics, is_final=is_final
                    )
                else:
                    positions[origin] = position
            groups[name] = replace(groups[name], positions=positions)
        return groups

    def _is_at_home(self, group: str) -> bool:
        return self._homes.region_of(group) == self._region and group != group_of(self._region)

    def _untranslated(self, commits: Commits, topics: Topics) -> dict[Origin, HomePosition]:
        """Return every partition of the topics in which a group has committed."""
        partitions = {tp for tp in commits if tp[0] in topics}
        for name in {name for name, _ in partitions}:
            if isinstance(topic := topics[name], TopicDescription):
                partitions.update((name, number) for number in range(topic.info.partition_count))
        positions = {}
        for name, partition in sorted(partitions):
            origin = Origin(*self._translator.origin_of(name), partition)
            offset, metadata = commits.get((name, partition), (None, ""))
            is_owner = self._translator.slots.owns(*origin)
            positions[origin] = HomePosition(None, name, offset, metadata, is_owner=is_owner)
        return positions

    async def _translated(
        self, origin: Origin, position: HomePosition, topics: Topics, *, is_final: bool
    ) -> HomePosition:
        committed = position.committed or 0
        try:
            topic = described(topics, position.name)
            position = position._replace(is_compacted=is_compacted(topic))
            if origin.region == self._region:
                return position._replace(offset=committed, topic_id=topic.info.topic_id)
            copy = await self._translator.copy(origin, topic)
            offset = await self._translator.translate(
                copy, committed, in_copy=True, is_final=is_final
            )
        except LogError as error:
            return position._replace(error=f"in {self._region}: {error}")
        reached = copy.position
        return position._replace(offset=offset, topic_id=reached.topic_id, copied_to=reached.offset)

    async def _answer(self, peer: str, query: Json) -> Json:
        """Report the groups of some patterns, or only a version if the peer has that already."""
        patterns = [*map(str, query["patterns"])]
        if query["is_fresh"] or not self._is_current:
            await self._rounds.join(*patterns)
        groups = {
            name: self._visible_to(peer, group).to_json()
            for name, group in self.groups.items()
            if matches(name, *patterns) and self._is_at_home(name)
        }
        version = hashlib.sha256(json.dumps(groups, sort_keys=True).encode()).hexdigest()[:32]
        return {"version": version} | ({} if version in query["versions"] else {"groups": groups})

    def _visible_to(self, peer: str, group: HomeGroup) -> HomeGroup:
        """Commit metadata is the application's data, so it stays where its topic must stay."""
        refusal = self._translator.inspector.refusal
        withheld = {
            origin: position._replace(metadata="")
            for origin, position in group.positions.items()
            if position.metadata and refusal(position.name, peer)
        }
        return replace(group, positions={**group.positions, **withheld})
