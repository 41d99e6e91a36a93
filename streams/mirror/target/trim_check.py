"""Finds mirror partitions that have lost records at their start which the source still retains.

Start offsets alone cannot tell: the two logs roll their segments at different records, so either
may hold expired records for longer. The source is asked for its first record that has not expired.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Final
from weakref import WeakKeyDictionary

from connectors.timing import now_s, wall_ms
from schemas.errors import LogError
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.inspection.purges import confirm_purges
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.protocol import query_kinds
from streams.mirror.target.evidence import Trimmed
from streams.mirror.target.partition import Partition
from streams.mirror.target.task import MirrorTask
from streams.mirror.topics.topic import MirroredTopic
from streams.settings_topic import SettingsView

CHECK_S: Final = 3.0
FAILING_S: Final = 10.0  # before status shows it; a leader election takes less
CLOCK_SKEW_MS: Final = 60_000  # records this close to expiry do not count


class TrimCheck:
    """A partition is asked about when its start moves, and while it lacks any."""

    def __init__(
        self, view: SettingsView, inspector: Inspector, tasks: Mapping[str, MirrorTask]
    ) -> None:
        self._view = view
        self._inspector = inspector
        self._tasks = tasks
        self._harmless: WeakKeyDictionary[Partition, tuple[str, int]] = WeakKeyDictionary()
        self._failing_since_s: dict[Partition, float] = {}

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            failed = set[Partition]()
            for topic, first_offsets in self._moved_starts().items():
                asked_s = now_s()
                try:
                    await self._check(topic, first_offsets)
                except LogError as error:
                    failed.update(first_offsets)
                    for partition in first_offsets:
                        self._note_failure(partition, asked_s, error)
            for partition in self._failing_since_s.keys() - failed:
                del self._failing_since_s[partition]
                if (warning := partition.evidence.trimmed) and warning.cause == Cause.NOT_CHECKED:
                    partition.note_check(Trimmed())

    def _note_failure(self, partition: Partition, asked_s: float, error: LogError) -> None:
        """Warn once it has lasted, unless the partition is already known to be trimmed."""
        since_s = self._failing_since_s.setdefault(partition, asked_s)
        if now_s() - since_s >= FAILING_S and partition.evidence.trimmed is None:
            text = (
                f"{partition.topic.target_name} has dropped its oldest records, and whether the "
                f"source still has them is unknown: {error}"
            )
            partition.note_check(Trimmed(Problem(Cause.NOT_CHECKED, text)))

    def _note_harmless(self, partition: Partition, offset: int) -> None:
        partition.note_check(Trimmed())
        self._harmless[partition] = partition.topic.target_id, offset

    def _moved_starts(self) -> dict[MirroredTopic, dict[Partition, int]]:
        """Return the source offset at which each mirror partition now begins, if that is news."""
        moved: dict[MirroredTopic, dict[Partition, int]] = defaultdict(dict)
        for source, task in self._tasks.items():
            for tp, partition in task.partitions.items():
                topic, start = partition.topic, partition.evidence.start_offset
                if not (start and partition.valid_position and topic.expires_with_source):
                    if partition.evidence.trimmed:
                        partition.note_check(Trimmed())
                elif partition.request is not None:
                    offset = task.context.stores.of(source).offset_map(tp).to_source(start)
                    if self._harmless.get(partition) != (topic.target_id, offset):
                        moved[topic][partition] = offset
        return moved

    async def _check(self, topic: MirroredTopic, first_offsets: Mapping[Partition, int]) -> None:
        starts = {partition.target: partition.evidence.start_offset for partition in first_offsets}
        # This region trims its copy of a service log. An application that runs here, or ran here
        # before a reversal, purges its topics too.
        purged = await confirm_purges(self._view, starts)
        if all(is_purged is True for is_purged in purged.values()):  # even without a link
            for partition, offset in first_offsets.items():
                self._note_harmless(partition, offset)
            return
        retention_ms = topic.retention_ms
        query = {
            "topic": topic.name,
            "partitions": [partition.number for partition in first_offsets],
            "since_ms": None
            if retention_ms is None
            else max(0, wall_ms() - retention_ms + CLOCK_SKEW_MS),
        }
        reply = await self._inspector.queries.ask(topic.rule.source, query_kinds.RETAINED, query)
        for (partition, offset), retained in zip(
            first_offsets.items(), reply["offsets"], strict=True
        ):
            is_purged = purged.get(partition.target)
            # The logs differ in size, so once both drop records by size either may be ahead.
            if retained >= offset or (topic.has_size_limit and retained > 0) or is_purged is True:
                self._note_harmless(partition, offset)
                continue
            if isinstance(is_purged, LogError):
                raise is_purged
            text = (
                f"{topic.target_name}/{partition.number} lacks the records before source offset "
                f"{offset}, which have not expired at the source"
            )
            # An original may hold records which exist nowhere else.
            refill = "" if topic.is_original else "the topic to refill it"
            partition.note_check(Trimmed(Problem(Cause.TARGET_TRIMMED, text, refill=refill)))
