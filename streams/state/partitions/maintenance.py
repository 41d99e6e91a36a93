"""The periodic work on a node's partitions, other than snapshots."""

import asyncio
import itertools
import math
from collections.abc import Mapping
from typing import Final

from connectors.log import PartitionOffsets, TopicPartition
from schemas.errors import LogError
from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.partitions.lifecycle import Phase
from streams.state.partitions.manager import PartitionManager
from streams.state.partitions.partition import OwnedPartition
from streams.state.partitions.surplus import SurplusPartitions
from streams.state.snapshots.applied_records import Observation
from streams.topics import APPLIED, STATE

MARK_MS: Final = 1_000  # of silence, after which our log gets a mark
EXPIRY_S: Final = 0.25  # between looks at the deadlines

# A note about reviews takes a transaction of its own, so a node's partitions take turns.
NOTES_AT_ONCE: Final = 4
NOTE_TURNS_MAX: Final = 4


class Maintenance:
    """Marks time, expires, collects and checks the logs; raises `LogError` if Kafka fails."""

    def __init__(self, manager: PartitionManager) -> None:
        self._manager = manager
        self._view = manager.view
        self._log = manager.context.log
        self._surplus = SurplusPartitions(manager)
        self._bucket = 0
        self._marks_failed = False

    async def mark_time(self) -> None:
        """Write an empty batch where our log is silent, so that readers know they lack nothing.

        A busy log gets one now and then, too: its append time tells the broker's clock, and its
        header how far the log is reviewed.
        """
        if self._manager.is_leaving:  # nobody would apply it
            return
        staleness = self._view.staleness
        silent = [
            partition
            for p, partition in self._manager.active.items()
            if staleness.age_s(p, self._view.region) * 1_000 >= MARK_MS
            or not staleness.clock(p).is_fresh
            or partition.has_unmarked_reviews
        ]
        # Together they take one request, here and for each reader. After a failure, one goes first.
        groups = (silent[:1], silent[1:]) if self._marks_failed else (silent,)
        self._marks_failed = True
        for group in groups:
            await asyncio.gather(*(partition.mark() for partition in group))
        self._marks_failed = False
        self._view.progress.happened()

    async def expire(self) -> None:
        """Hide expired entities, and mark the time where only an idle log holds that up."""
        due = []
        for partition in self._manager.active.values():
            if partition.is_expiry_idle:
                continue
            await partition.expire()
            now = self._view.staleness.clock(partition.number).now()
            if partition.state.expiry.deadlines.next_ms <= now.earliest_ms:
                due.append(partition)
        if due and not self._manager.is_leaving and not self._marks_failed:
            await asyncio.gather(*map(self._mark_and_expire, due))

    async def _mark_and_expire(self, partition: OwnedPartition) -> None:
        marked_ms = await self._view.staleness.clock(partition.number).mark()
        heard_ms, region = partition.state.heard_ms, self._view.region
        await self._view.progress.until(lambda: heard_ms.get(region, 0) >= marked_ms, EXPIRY_S)
        await partition.expire()

    def collect_garbage(self) -> None:
        """Collect the next bucket of each partition, and store how far the logs are reviewed."""
        self._bucket = (self._bucket + 1) % BUCKET_COUNT
        members, has_reached = self._view.members, self._view.staleness.has_reached
        partitions = self._manager.active
        for number, partition in partitions.items():
            # While some broker's clock is ahead, `heard_ms` claims more than was applied.
            heard_ms = partition.state.heard_ms
            if all(has_reached(number, region, heard_ms.get(region, 0)) for region in members):
                partition.collect(self._bucket)
        turns = min(NOTE_TURNS_MAX, math.ceil(len(partitions) / NOTES_AT_ONCE))
        for index, partition in enumerate(partitions.values()):
            if (index + self._bucket) % turns == 0:
                partition.note_progress()

    async def watch_logs(self) -> None:
        """Stop partitions whose logs were recreated, truncated or rewritten; sweep added ones."""
        active = self._manager.active
        positions = {number: dict(owned.positions) for number, owned in active.items()}
        applied_ends = {number: owned.applied_ends() for number, owned in active.items()}
        topic_ids = await self._log.topic_ids(APPLIED)
        bounds = await self._log.partition_offsets([*itertools.product(APPLIED, active)])
        for number, partition in active.items():
            ends = _known_ends(bounds, number)
            comparable = {topic: positions[number][topic] for topic in ends}
            await partition.check_logs(topic_ids, ends, comparable)
        for number, partition in active.items():
            if partition.phase is Phase.ACTIVE:
                await partition.check_applied(Observation(applied_ends[number], bounds))
        await self._surplus.sweep(await self._log.end_offsets(STATE), topic_ids[STATE])


def _known_ends(
    bounds: Mapping[TopicPartition, PartitionOffsets | LogError], partition: int
) -> dict[str, int]:
    """Return a partition's end offsets by topic, where Kafka has told them."""
    return {
        topic: offsets.last_stable_offset
        for topic in APPLIED
        if isinstance(offsets := bounds[topic, partition], PartitionOffsets)
    }
