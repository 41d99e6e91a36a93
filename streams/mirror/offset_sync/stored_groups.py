"""What this region's Kafka holds of the groups of a home that has not answered since our start.

Those are the offsets that the sync has committed and, where it commits only at a failover, the
checkpoints. Neither says when the home last confirmed them.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from connectors.log import ConsumerGroups, GroupCommit, GroupCommits, Log, TopicPartition
from connectors.records import records_until
from connectors.timing import now_s
from connectors.topic_ids import may_be_same
from schemas.errors import LogError
from streams.mirror.groups.home_positions import HomePosition, IsMirrored
from streams.mirror.groups.homes import Homes, matches
from streams.mirror.groups.internal_topics import Commits, InternalTopics
from streams.mirror.groups.state_check import Arrival
from streams.mirror.inspection.inspector import Bounds, or_raise
from streams.mirror.model.origin import Origin
from streams.mirror.model.seams import Before
from streams.mirror.offset_sync.carrier import Carried, inspect_partitions
from streams.mirror.offset_sync.results import GroupResult
from streams.mirror.protocol.mirrormaker_records import (
    CheckpointKey,
    GroupCheckpoint,
    read_checkpoint,
)
from streams.mirror.translation.translator import (
    NotTranslatableError,
    Topics,
    Translator,
    described,
)
from streams.security.kafka_access import group_of

CHECKPOINTS_S: Final = 60.0  # between reads that nobody asked for: Kafka logs each denial

_Checkpoints = Mapping[TopicPartition, GroupCheckpoint]


class CheckpointLog:
    """The newest checkpoint of each key, as of offset `read_to`."""

    def __init__(self, log_: Log, name: str) -> None:
        self.name = name
        self.checkpoints: dict[CheckpointKey, GroupCheckpoint] = {}
        self.read_to = 0
        self._log = log_
        self._topic_id = ""

    async def read(self, topic_id: str) -> bool:
        """Read what is new; returns whether there was anything. Raises LogError."""
        starts = await self._log.start_offsets(self.name, [0])
        ends = await self._log.end_offsets(self.name, [0])
        if topic_id != self._topic_id or self.read_to > ends[0]:
            self.checkpoints, self.read_to = {}, 0
        elif self.read_to == ends[0]:
            return False
        unread = {0: max(starts[0], self.read_to)}
        async for _, record in records_until(self._log, self.name, unread, ends):
            if decoded := read_checkpoint(record):
                self.checkpoints[decoded[0]] = decoded[1]
        self._topic_id, self.read_to = topic_id, ends[0]
        return True


class StoredGroups:
    """Describes groups without their home; one call at a time.

    Attributes:
        checkpoints: The checkpoint topic of each source region that has one.
    """

    def __init__(
        self, log_: Log, homes: Homes, translator: Translator, is_mirrored: IsMirrored
    ) -> None:
        self.checkpoints: dict[str, CheckpointLog] = {}
        self._log = log_
        self._homes = homes
        self._translator = translator
        self._region = translator.inspector.region
        self._is_mirrored = is_mirrored
        self._last_reads: dict[str, tuple[float, str]] = {}  # of checkpoints: when, and the error
        self._topics: Topics = {}
        self._bounds: Bounds = {}

    async def results(
        self,
        home: str,
        patterns: Sequence[str],
        reported: Collection[str],
        failing_over: Sequence[str] | None,
        *,
        is_fresh: bool,
    ) -> list[GroupResult]:
        """Describe the groups of a silent region that have offsets here; raises LogError.

        Args:
            home: That region.
            patterns: Select groups. Those that they or rules name are described even if it is
                unknown whether they have checkpoints.
            reported: Groups to leave out.
            failing_over: Patterns whose checkpoints a failover wants committed; they may change
                meanwhile. None if the sync commits for this home, so that checkpoints add nothing.
            is_fresh: Somebody has asked.
        """

        def is_selected(name: str, patterns: Sequence[str]) -> bool:
            return matches(name, *patterns) and self._homes.is_from(name, home)

        checkpoints: defaultdict[str, dict[TopicPartition, GroupCheckpoint]] = defaultdict(dict)
        doubt = ""
        if failing_over is not None and home in self.checkpoints:
            doubt = await self._read_checkpoints(home, is_fresh=is_fresh)
            for key, checkpoint in self.checkpoints[home].checkpoints.items():
                checkpoints[key.group][key[1:]] = checkpoint
        results = []
        async with self._log.consumer_groups() as kafka:
            active = await kafka.active()
            groups = {*active, *checkpoints, *(self._homes.spelled(patterns) if doubt else ())}
            unreported = groups - {*reported, group_of(self._region)}
            names = sorted(name for name in unreported if is_selected(name, patterns))
            stored = await kafka.commits_of([name for name in names if name in active])
            commits = {n: c.commits for n, c in stored.items() if isinstance(c, GroupCommits)}
            tps = {tp for name in names for tp in (*commits.get(name, ()), *checkpoints[name])}
            self._topics, self._bounds = await inspect_partitions(self._log, tps)
            topics = await self._log.list_topics() if names else ()
            internal = InternalTopics({self._translator.origin_of(topic)[1] for topic in topics})
            for name in names:
                partitions, count = await self._partitions(
                    name, home, commits.get(name, {}), checkpoints[name]
                )
                error = str(failure) if isinstance(failure := stored.get(name), LogError) else doubt
                if failing_over and is_selected(name, failing_over) and not error:
                    error = await _commit(kafka, name, partitions)
                if partitions or count or error:
                    members_in = [self._region] if active.get(name) else []
                    result = GroupResult(name, home, False, members_in, error, partitions, count)  # noqa: FBT003
                    arrivals = [*map(Arrival, internal.of(name, groups, commits))]
                    results.append(
                        result._replace(arrivals=arrivals, is_stored=True, state="unknown")
                    )
        return results

    async def _read_checkpoints(self, home: str, *, is_fresh: bool) -> str:
        """Return why they could not be read, if so."""
        last, topic = self._last_reads.get(home), self.checkpoints[home]
        if is_fresh or last is None or now_s() - last[0] >= CHECKPOINTS_S:
            try:
                if topics := await self._log.inspect_topics([topic.name]):
                    await topic.read(described(topics, topic.name).info.topic_id)
                last = now_s(), ""
            except LogError as error:
                last = now_s(), f"its offsets stand in {topic.name}, which cannot be read: {error}"
            self._last_reads[home] = last
        return last[1]

    async def _partitions(
        self, name: str, home: str, commits: Commits, checkpoints: _Checkpoints
    ) -> tuple[list[Carried], int]:
        """Return this node's partitions of a group, and how many all nodes must report."""
        rule = self._homes.of(name)
        # A pattern may also match groups of this region, whose offsets are not the home's.
        is_named = rule is not None and (rule.group == name or bool(rule.before))
        partitions, count = [], 0
        for tp in sorted({*commits, *checkpoints}):
            if tp[0] not in self._topics:
                continue
            origin = Origin(*self._translator.origin_of(tp[0]), tp[1])
            is_counted = is_named or origin.region == home or tp in checkpoints
            count += is_counted
            # Only its stored position tells a promoted topic from one that was always ours.
            may_be_promoted = origin.region == self._region and self._is_mirrored(home, tp[0])
            source = origin._replace(region=home) if may_be_promoted else origin
            if not (is_counted or may_be_promoted) or not self._translator.workload.owns(*source):
                continue
            carried = Carried(source, HomePosition(None), tp[0], commits.get(tp))
            try:
                if source.region != self._region:
                    topic = described(self._topics, tp[0])
                    carried.copy = await self._translator.copy(source, topic, up_to=0)
            except NotTranslatableError as error:
                if not is_counted:
                    continue
                carried.origin, carried.error = origin, "" if may_be_promoted else str(error)
            except LogError as error:
                carried.error = str(error)
            await self._set_offsets(carried, checkpoints.get(tp))
            partitions.append(carried)
        return partitions, count

    async def _set_offsets(self, carried: Carried, checkpoint: GroupCheckpoint | None) -> None:
        """Set the offset that the group would start at, and what that stands for at the origin."""
        copy = carried.copy
        carried.wanted = carried.commit.offset if carried.commit else None
        if checkpoint is not None and (
            carried.wanted is None or checkpoint.downstream > carried.wanted
        ):
            try:
                carried.wanted = self._usable(carried, checkpoint)
                carried.is_deferred = carried.commit != (carried.wanted, checkpoint.metadata)
                carried.home = HomePosition(None, metadata=checkpoint.metadata)
            except LogError as error:
                carried.error = (
                    f"its checkpoint, offset {checkpoint.downstream:,}, is not used: {error}"
                )
        offset = carried.wanted or 0
        if copy is not None:
            offset, _ = await self._translator.locate(copy, offset, in_copy=True, is_final=False)
        carried.home = carried.home._replace(offset=offset)

    def _usable(self, carried: Carried, checkpoint: GroupCheckpoint) -> int:
        """Return a checkpoint's offset if it still means the same record; raises LogError."""
        if carried.error:
            raise NotTranslatableError(carried.error)
        topic_id = described(self._topics, carried.target).info.topic_id
        seam = carried.copy and carried.copy.position.seam
        # MirrorMaker's own name no topic id, but a takeover vouches for what lies before it.
        is_inherited = seam and seam.before == Before.MIRRORMAKER and not checkpoint.topic_id
        if not may_be_same(checkpoint.topic_id, topic_id) and not is_inherited:
            raise NotTranslatableError(f"it may be for an earlier topic named {carried.target}")
        bounds = or_raise(self._bounds[carried.tp])
        if checkpoint.downstream > bounds.high_watermark:
            end = bounds.high_watermark
            raise NotTranslatableError(f"{carried.target} already ends at offset {end:,}")
        return max(bounds.start_offset, checkpoint.downstream)


async def _commit(kafka: ConsumerGroups, name: str, partitions: list[Carried]) -> str:
    """Commit the checkpoints that are ahead of the group's offsets; returns why that failed."""
    deferred = [carried for carried in partitions if carried.is_deferred]
    offsets = {carried.tp: carried.wanted or 0 for carried in deferred}
    metadata = {carried.tp: carried.home.metadata for carried in deferred}
    try:
        if deferred and not await kafka.commit(name, offsets, metadata):
            return "its checkpoints are not committed, because it has members here"
    except LogError as error:
        return f"its checkpoints are not committed: {error}"
    for carried in deferred:
        carried.commit = GroupCommit(offsets[carried.tp], metadata[carried.tp])
        carried.is_deferred = False
    return ""
