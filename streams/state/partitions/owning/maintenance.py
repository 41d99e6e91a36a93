"""The periodic work on a node's partitions, other than snapshots."""

import asyncio
import contextlib
import itertools
import math
from collections.abc import Iterable, Mapping
from typing import Final

from connectors.errors import OpenTransactionError
from connectors.log import PartitionOffsets, TopicPartition
from schemas.errors import LogError
from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.partitions.lifecycle import Phase
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.partitions.owning.surplus import SurplusPartitions
from streams.state.snapshots.applied_records import Observation
from streams.topics import APPLIED, STATE

MARK_MS: Final = 1_000  # of silence, after which our log gets a mark
BUSY_MARK_MS: Final = 1_500  # after the last mark; a gap of twice that is an outage
EXPIRY_S: Final = 0.25  # between looks at the deadlines
COMPRESSION_STEP_BYTES: Final = 64 << 10  # in one turn of the event loop
COMPRESSION_STEPS: Final = 32  # for each look at the deadlines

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
        self._marks: dict[OwnedPartition, asyncio.Task[None]] = {}  # the last one of each
        self._mark_errors: dict[int, LogError] = {}

    async def mark_time(self) -> None:
        """Write an empty batch where our log is silent, so that readers know they lack nothing.

        A busy log gets one now and then, too: its append time tells the broker's clock, and its
        headers how far the log is reviewed and that it takes writes.
        """
        active = self._manager.active
        await self._mark(filter(self._needs_mark, active.values()))
        for number in sorted(self._mark_errors.keys() & active.keys()):
            raise self._mark_errors[number].with_traceback(None)

    async def expire(self) -> None:
        """Hide overdue entities. A mark goes first, without which they would only be unheard."""
        active = self._manager.active.values()
        awaiting = [partition for partition in active if not partition.cleaner.is_expiry_idle]
        due = [partition for partition in awaiting if self._has_unmarked_deadline(partition)]
        if due:
            await self._mark(due)
            marked = [partition for partition in due if not self._is_marking(partition)]
            await self._view.progress.until(
                lambda: not any(map(self._has_unmarked_deadline, marked)), EXPIRY_S
            )
        for partition in awaiting:
            await partition.cleaner.expire()
        await self._compress()

    async def close(self) -> None:
        """Give up the marks that are under way."""
        for task in self._marks.values():
            task.cancel()
        await asyncio.gather(*self._marks.values(), return_exceptions=True)

    async def _compress(self) -> None:
        states = [partition.state for partition in self._manager.active.values()]
        for _ in range(COMPRESSION_STEPS):
            busiest = max(states, key=lambda state: state.compressible_count, default=None)
            if busiest is None or not busiest.compressible_count:
                return
            busiest.compress(COMPRESSION_STEP_BYTES)
            await asyncio.sleep(0)

    def _needs_mark(self, partition: OwnedPartition) -> bool:
        staleness, region = self._view.staleness, self._view.region
        clock = staleness.clock(partition.number)
        availability = partition.state.expiry.availability.get(region)
        return (
            staleness.age_s(partition.number, region) * 1_000 >= MARK_MS
            or not clock.is_fresh
            or partition.log_writer.has_unmarked_reviews
            or availability is None
            or abs(clock.now().earliest_ms - (availability.marked_ms or 0)) >= BUSY_MARK_MS
        )

    def _has_unmarked_deadline(self, partition: OwnedPartition) -> bool:
        if partition.number in self._mark_errors:  # `mark_time` tries again
            return False
        expiry, region = partition.state.expiry, self._view.region
        heard_ms = partition.state.heard_ms.get(region, 0)
        if expiry.deadlines.next_ms <= heard_ms:
            return expiry.known_ms(region) < heard_ms
        now = self._view.staleness.clock(partition.number).now()
        return expiry.deadlines.next_ms <= now.earliest_ms

    def _is_marking(self, partition: OwnedPartition) -> bool:
        return partition in self._marks and not self._marks[partition].done()

    async def _mark(self, partitions: Iterable[OwnedPartition]) -> None:
        """Start marks and wait briefly, so that an absent broker holds up only its partitions."""
        if self._manager.is_leaving:  # nobody would apply them
            return
        for partition, task in [*self._marks.items()]:
            if task.done():
                del self._marks[partition]
                task.result()  # raises a bug of ours
        # Together they take one request, here and for each reader.
        started = {
            partition: asyncio.create_task(self._append_mark(partition))
            for partition in partitions
            if partition not in self._marks
        }
        self._marks |= started
        if started:
            await asyncio.wait(started.values(), timeout=EXPIRY_S)

    async def _append_mark(self, partition: OwnedPartition) -> None:
        try:
            await partition.log_writer.mark()
        except LogError as error:
            self._mark_errors[partition.number] = error
        else:
            self._mark_errors.pop(partition.number, None)
            self._view.progress.happened()

    def collect_garbage(self) -> None:
        """Collect the next bucket of each partition, and store how far the logs are reviewed."""
        self._bucket = (self._bucket + 1) % BUCKET_COUNT
        members, has_reached = self._view.members, self._view.staleness.has_reached
        partitions = self._manager.active
        for number, partition in partitions.items():
            # While some broker's clock is ahead, `heard_ms` claims more than was applied.
            heard_ms = partition.state.heard_ms
            if all(has_reached(number, region, heard_ms.get(region, 0)) for region in members):
                partition.cleaner.collect(self._bucket)
        turns = min(NOTE_TURNS_MAX, math.ceil(len(partitions) / NOTES_AT_ONCE))
        for index, partition in enumerate(partitions.values()):
            if (index + self._bucket) % turns == 0:
                partition.amender.note_progress(may_wait=True)

    async def watch_logs(self) -> None:
        """Stop partitions whose logs were recreated, truncated or rewritten; sweep added ones."""
        active = self._manager.active
        positions = {number: dict(owned.positions) for number, owned in active.items()}
        applied_ends = {number: owned.checks.applied_ends() for number, owned in active.items()}
        topic_ids = await self._log.topic_ids(APPLIED)
        bounds = await self._log.partition_offsets([*itertools.product(APPLIED, active)])
        for number, partition in active.items():
            ends = _known_ends(bounds, number)
            comparable = {topic: positions[number][topic] for topic in ends}
            await partition.checks.check_ends(topic_ids, ends, comparable)
        for number, partition in active.items():
            if partition.phase is Phase.ACTIVE:
                with contextlib.suppress(OpenTransactionError):  # a check after its end decides
                    await partition.checks.check_applied(Observation(applied_ends[number], bounds))
        await self._surplus.sweep(await self._log.end_offsets(STATE), topic_ids[STATE])


def _known_ends(
    bounds: Mapping[TopicPartition, PartitionOffsets | LogError], partition: int
) -> dict[str, int]:
    """Return a partition's high watermarks by topic, where Kafka has told them.

    The last stable offset proves no truncation: it also falls when only a marker is lost.
    """
    return {
        topic: offsets.high_watermark
        for topic in APPLIED
        if isinstance(offsets := bounds[topic, partition], PartitionOffsets)
    }
