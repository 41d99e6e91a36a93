"""Publishes the offset sync's translations as MirrorMaker 2's checkpoints.

A node writes those of its own partitions, and only where the topic says something else. It reads
the topic, so a restart rewrites nothing, and a late write of an earlier owner is corrected.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple, NoReturn

from connectors.log import TopicPartition
from connectors.timing import now_s
from connectors.topic_ids import may_be_same
from streams.mirror.mirrormaker.control_topic import MirrorMakerTopic
from streams.mirror.model.problems import Cause
from streams.mirror.model.seams import Before
from streams.mirror.offset_sync.carrier import Carried
from streams.mirror.offset_sync.group_sync import LOOK_S, GroupSync
from streams.mirror.offset_sync.stored_groups import CheckpointLog
from streams.mirror.protocol.mirrormaker_records import (
    CheckpointKey,
    GroupCheckpoint,
    checkpoint_record,
    fitting,
)
from streams.mirror.target.task import MirrorTask

WRITTEN_TOGETHER: Final = 1_000


class _MirrorPartition(NamedTuple):
    """What decides whether an earlier offset still means the same record."""

    topic_id: str
    truncated_start: int | None  # its start offset, while it is stopped for having lost records


class CheckpointWriter:
    """The checkpoints of one source region.

    One that moves forward waits for the interval. A group's first one, and one that moves back,
    are written at once, because until then a consumer could skip records.
    """

    def __init__(
        self, topic: MirrorMakerTopic, interval_s: float, task: MirrorTask, groups: GroupSync
    ) -> None:
        self._topic = topic
        self._interval_s = interval_s
        self._task = task
        self._groups = groups
        self._due_s = 0.0
        self._stored = CheckpointLog(task.context.log, topic.name)
        self._pending: dict[CheckpointKey, GroupCheckpoint] = {}
        self._compared: dict[str, list[Carried]] = {}  # an unchanged group keeps its list
        self._partitions: dict[TopicPartition, _MirrorPartition] = {}
        groups.stored.checkpoints[task.source] = CheckpointLog(task.context.log, topic.name)

    async def run(self) -> NoReturn:
        """Write until cancelled."""
        await self._topic.repeat(self._write_round, LOOK_S)

    async def _write_round(self) -> None:
        if self._task.listing is None:
            return
        partitions = dict(self._mirror_partitions())
        has_changed = partitions != self._partitions
        is_due = has_changed or now_s() >= self._due_s
        next_due_s = now_s() + self._interval_s if is_due else self._due_s
        self._due_s = 0.0  # after an error, the topic is read again
        if is_due:
            has_changed |= await self._stored.read(await self._topic.topic_id())
        if has_changed:
            self._compared, self._pending = {}, {}
            self._partitions = partitions
            for key, checkpoint in self._stored.checkpoints.items():
                self._propose(key, checkpoint)
        self._compare_groups()
        keys = [key for key in self._pending if is_due or self._is_urgent(key)]
        for first in range(0, len(keys), WRITTEN_TOGETHER):
            await self._write(keys[first : first + WRITTEN_TOGETHER])
        self._due_s = next_due_s

    def _mirror_partitions(self) -> Iterator[tuple[TopicPartition, _MirrorPartition]]:
        for partition in self._task.partitions.values():
            if topic_id := partition.topic.target_id:
                cause = partition.problem and partition.problem.cause
                start = partition.evidence.start_offset if cause == Cause.TARGET_TRUNCATED else None
                yield partition.target, _MirrorPartition(topic_id, start)

    def _compare_groups(self) -> None:
        groups = self._groups.carried_from(self._task.source)
        for group, partitions in groups.items():
            for carried in () if partitions is self._compared.get(group) else partitions:
                key = CheckpointKey(group, *carried.tp)
                if checkpoint := _checkpoint_of(carried, self._stored.checkpoints.get(key)):
                    self._propose(key, checkpoint)
        self._compared = groups

    def _propose(self, key: CheckpointKey, checkpoint: GroupCheckpoint) -> None:
        if (partition := self._partitions.get(key[1:])) is not None:
            is_rebuilt = checkpoint.topic_id and not may_be_same(
                checkpoint.topic_id, partition.topic_id
            )
            if is_rebuilt or partition.truncated_start is not None:
                start = partition.truncated_start or 0
                checkpoint = GroupCheckpoint(0, start, "", partition.topic_id)
        if checkpoint == self._stored.checkpoints.get(key):
            self._pending.pop(key, None)
        else:
            self._pending[key] = checkpoint

    def _is_urgent(self, key: CheckpointKey) -> bool:
        stored = self._stored.checkpoints.get(key)
        return stored is None or self._pending[key].downstream < stored.downstream

    async def _write(self, keys: list[CheckpointKey]) -> None:
        offsets = await self._topic.append(
            [checkpoint_record(key, self._pending[key]) for key in keys]
        )
        stored = self._stored
        stored.checkpoints |= {key: self._pending.pop(key) for key in keys}
        if offsets == [*range(stored.read_to, stored.read_to + len(keys))]:
            stored.read_to += len(keys)


def _checkpoint_of(carried: Carried, stored: GroupCheckpoint | None) -> GroupCheckpoint | None:
    home, copy = carried.home, carried.copy
    if carried.wanted is None or home.committed is None:
        return None
    topic_id = copy.position.target_id if copy else home.topic_id
    seam = copy and copy.position.seam
    # Before a takeover there is no offset map, and MirrorMaker's checkpoint is the closer one.
    if stored and seam and seam.before == Before.MIRRORMAKER and stored.topic_id in ("", topic_id):
        is_closer = carried.wanted < stored.downstream <= seam.target
        if is_closer and stored.upstream <= home.committed:
            return stored
    return GroupCheckpoint(home.committed, carried.wanted, fitting(home.metadata), topic_id)
