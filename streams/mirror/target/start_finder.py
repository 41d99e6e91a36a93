"""Finds the first offset of partitions that do not simply begin at the source's earliest record.

That is after `dwcp mirror reverse`, after MirrorMaker 2, or under a rule with `at`. A search reads
records and asks the source, so it runs apart from the writers while the partition stays idle.
"""

import asyncio
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

import structlog

from connectors.log import PartitionOffsets
from schemas.errors import LogError
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.seams import Before, ReversedPartition, Seam
from streams.mirror.model.timing import now_s, wall_ms
from streams.mirror.positions.records import due_reversal
from streams.mirror.rules.fields import start_time_ms
from streams.mirror.rules.rule import AT_EARLIEST, AT_LATEST
from streams.mirror.target.context import Outcome, TaskContext
from streams.mirror.target.partition import Partition

log = structlog.get_logger(__name__)

WORKERS: Final = 4
CLOCK_SKEW_MS: Final = 5_000


class StartFinder:
    """The searches of one task.

    `on_done` is told when a partition may be due again. `is_old_source` tells whether all linked
    source nodes run release 0.1.0, which answers no queries.
    """

    def __init__(
        self,
        context: TaskContext,
        on_done: Callable[[Partition], None],
        is_old_source: Callable[[], bool],
    ) -> None:
        self._context = context
        self._inspector = context.inspector
        self._on_done = on_done
        self._is_old_source = is_old_source
        self._created_ms = wall_ms()
        self._searches: asyncio.Queue[tuple[Partition, int, PartitionOffsets]] = asyncio.Queue()
        self._ordinary: WeakKeyDictionary[Partition, int] = WeakKeyDictionary()  # for a request
        self._likely_offsets: WeakKeyDictionary[Partition, int | None] = WeakKeyDictionary()

    def defers(self, partition: Partition, bounds: PartitionOffsets) -> bool:
        """Begin a search if a due partition needs one, given the bounds of its mirror partition."""
        likely_offset = self._likely_offsets.pop(partition, None)
        if partition.decision and partition.decision.offset == likely_offset:
            # The operator has accepted it. Offsets before a seam are translated by content.
            seam = Seam(Before.MIRRORMAKER, partition.decision.offset, bounds.high_watermark)
            partition.begin_at(seam, now_s())
            self._on_done(partition)
            return True
        if partition.decision or self._ordinary.get(partition) == partition.request_id:
            return False
        topic = partition.topic
        if partition.valid_position is None and not (topic.is_ours or topic.has_records):
            return True  # a partition does not answer, so nobody knows whose the topic is
        is_unusual = partition.valid_position is None and (
            bounds.high_watermark > 0 or topic.rule.at != AT_EARLIEST or not topic.is_ours
        )
        if not is_unusual and self._due_reversal(partition) is None:
            return False
        partition.find_start()
        self._searches.put_nowait((partition, partition.request_id, bounds))
        return True

    def is_superseded(self, partition: Partition) -> bool:
        """Tell whether a reversal is about to replace a partition's position."""
        return self._due_reversal(partition) is not None

    async def run(self) -> None:
        """Search until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(WORKERS):
                tasks.create_task(self._work())

    async def _work(self) -> None:
        while True:
            partition, request_id, bounds = await self._searches.get()
            if partition.request_id != request_id:
                continue
            try:
                outcome = await self._find(partition, bounds)
            except LogError as error:
                outcome = Problem(Cause.FINDING_START, str(Problem.of(error)))
            if partition.request_id != request_id:
                continue
            if isinstance(outcome, Seam):
                log.info("mirror.begins", partition=partition.target, **outcome._asdict())
                partition.begin_at(outcome, now_s())
            elif outcome is None:
                self._ordinary[partition] = request_id
                partition.begin_at(None, now_s())
            else:
                self._likely_offsets[partition] = outcome.resume_offset
                partition.fail(outcome, now_s())
            self._on_done(partition)

    async def _find(self, partition: Partition, bounds: PartitionOffsets) -> Outcome:
        topic = partition.topic
        if (reversal := self._due_reversal(partition)) is not None:
            return await self._after_reversal(partition, reversal)
        is_local = topic.has_records and not topic.is_ours
        if (is_local or bounds.high_watermark > 0) and (
            outcome := await self._context.find_takeover(partition, bounds, self._is_old_source)
        ):
            return outcome
        if is_local or topic.rule.at == AT_EARLIEST or await self._has_records(partition, 0):
            return None
        return await self._at_time(partition, bounds)

    def _due_reversal(self, partition: Partition) -> ReversedPartition | None:
        topic = partition.topic
        reversal = self._context.rules.reversals.get(f"{topic.rule.source}/{topic.name}")
        ids = (topic.source.info.topic_id, topic.target_id)
        return due_reversal(reversal, ids, partition.number, partition.valid_position)

    async def _after_reversal(self, partition: Partition, planned: ReversedPartition) -> Outcome:
        name, source = "{}/{}".format(*partition.target), partition.topic.rule.source
        if await self._has_records(partition, planned.target_end):
            text = (
                f"{name} was written to after `dwcp mirror reverse`: stop its producers here, "
                "remove the rule and reverse it again"
            )
            return Problem(Cause.UNKNOWN_POSITION, text)
        if planned.unreplicated:
            text = (
                f"{name} holds {planned.unreplicated:,} records that never reached {source}, at "
                f"offsets {planned.target} to {planned.target_end - 1}; "
                "`dwcp mirror resume` clears this warning"
            )
            partition.clear_warnings(Cause.UNREPLICATED_RECORDS)
            partition.warn(Problem(Cause.UNREPLICATED_RECORDS, text))
        if planned.first_skipped is not None:
            text = (
                f"{name} lacks what producers wrote in {source} before its promotion, between "
                f"offsets {planned.first_skipped} and {planned.source} there"
            )
            partition.warn(Problem(Cause.RECORDS_SKIPPED, text))
        return planned.seam

    async def _at_time(self, partition: Partition, bounds: PartitionOffsets) -> Outcome:
        """Look up `at`. `latest` is a time too, so that later topics and partitions come whole."""
        rule, tp = partition.topic.rule, partition.tp
        if rule.at == AT_LATEST:
            end = (await self._inspector.bounds(rule.source, *tp)).last_stable_offset
            first_use = self._context.rule_store.first_use
            added_ms = rule.added_ms or await first_use(rule, self._created_ms)
            times_ms = [added_ms, wall_ms() + CLOCK_SKEW_MS]
            offset, future = await self._inspector.offsets_at(rule.source, *tp, times_ms)
            if offset == future:  # no record is that new, or its timestamp cannot be true
                offset = end
        elif start_time_ms(rule.at) > wall_ms():
            return Problem(Cause.FINDING_START, f"its rule begins at {rule.at}")
        else:
            (offset,) = await self._inspector.offsets_at(rule.source, *tp, [start_time_ms(rule.at)])
        return Seam(Before.LEFT_OUT, offset, bounds.last_stable_offset)

    async def _has_records(self, partition: Partition, start: int) -> bool:
        range_ = LogRange(*partition.target, start)
        return bool((await self._inspector.window(self._inspector.region, range_, 1)).records)
