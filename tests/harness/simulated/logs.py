"""A region's log as its node sees it: slow, failing, and read with mistakes when told so."""

import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from random import Random

from connectors.log import Appended, NewRecord, RecordRange
from connectors.memory import MemoryCluster, MemoryLog, MemoryWriter
from schemas.errors import LogUnavailableError, OutcomeUnknownError
from streams import topics

Action = Callable[[], None]


class SlowLog(MemoryLog):
    """A log whose appends take time: others go first, or the node dies.

    Args:
        cluster: The region's Kafka.
        dice: Of the region.
        pause: Awaited before each record; raises when the node is dead.

    Attributes:
        failures: Appends to a topic that are still to fail; for the topics whose writers expect
            it. Half of them fail after the record was written: the answer was lost.
        unanswered: Records that stand in a topic although their append failed.
        are_letters_held: The dead letters' partition has no leader: appends wait.
        on_half_written: Told once when some, but not all, records of a bucket are written.
        on_appended: Told the topic and partition of whatever was written.
    """

    def __init__(
        self, cluster: MemoryCluster, dice: Random, pause: Callable[[], Awaitable[None]]
    ) -> None:
        super().__init__(cluster)
        self._dice = dice
        self.pause = pause
        self.failures = {topics.REPLICA: 0, topics.SNAPSHOTS: 0}
        self.unanswered = 0
        self.are_letters_held = False
        self.on_half_written: Action | None = None
        self.on_appended: Callable[[str, int], None] = lambda _topic, _partition: None

    def mend(self) -> None:
        """End all faults."""
        self.failures = dict.fromkeys(self.failures, 0)
        self.are_letters_held = False
        self.on_half_written = None

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> Appended:
        """See `Log`."""
        offsets = Appended()
        for record in records:
            self._cluster.check_size(topic, record)
        try:
            for record in records:
                await self.pause()
                while self.are_letters_held and topic == topics.DEADLETTER:
                    await self.pause()
                is_lost = self._fails(topic, len(offsets))
                offsets.append(self._cluster.append(topic, partition, record))
                offsets.time_ms = self._cluster.last_time_ms
                if is_lost:
                    self.unanswered += len(offsets)
                    raise OutcomeUnknownError("the simulation lost the answer")
        finally:
            self._cluster.appended.set()
            self.on_appended(topic, partition)
        return offsets

    async def open_writer(self, name: str, *_spare_names: str) -> "SlowWriter":
        """See `Log`."""
        await self.pause()
        return SlowWriter(self, self._cluster, name)

    async def append_at_once(
        self, topic: str, partition: int, records: Sequence[NewRecord], check: Action
    ) -> list[int]:
        """Append in a transaction: others go first before its end, and then all stands there."""
        for record in records:
            self._cluster.check_size(topic, record)
            await self.pause()
            if self.on_half_written is not None and topic == topics.SNAPSHOTS:
                tell, self.on_half_written = self.on_half_written, None
                tell()
        check()
        is_lost = self._fails(topic, 0)
        offsets = [self._cluster.append(topic, partition, record) for record in records]
        if is_lost:
            raise OutcomeUnknownError("the simulation lost the answer")
        return offsets

    def _fails(self, topic: str, written: int) -> bool:
        """Refuse an append, or tell whether its answer is to be lost."""
        if not self.failures.get(topic, 0):
            return False
        self.failures[topic] -= 1
        if self._dice.random() < 0.5:
            self.unanswered += written
            raise LogUnavailableError("the simulation refuses")
        return True


class SlowWriter(MemoryWriter):
    """A fenced writer whose appends take time, and are whole or not there."""

    _log: SlowLog

    async def _append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        return await self._log.append_at_once(
            topic, partition, records, lambda: self._check([(topic, partition)])
        )


class ShippedLog(MemoryLog):
    """What a link reads: in small groups, and with records left out or repeated when told so.

    Attributes:
        skip_count: Records still to be left out; a later one shows that there is a hole.
        back_count: Offsets to go back once.
        on_skipped: Told when records were left out.
    """

    def __init__(self, cluster: MemoryCluster, group_bytes_max: int) -> None:
        super().__init__(cluster)
        self._group_bytes_max = group_bytes_max
        self.skip_count = 0
        self.back_count = 0
        self.on_skipped: Action = lambda: None

    async def tail(
        self, topic: str, positions: Mapping[int, int], *, bytes_max: int = 0, **options
    ) -> AsyncGenerator[list[RecordRange], None]:
        """See `Log`."""
        group_bytes_max = bytes_max or self._group_bytes_max
        tail = super().tail(topic, positions, bytes_max=group_bytes_max, **options)
        async with contextlib.aclosing(tail):
            async for ranges in tail:
                yield [self._mistaken(topic, part) for part in ranges]

    def without_skipped(self, part: RecordRange) -> RecordRange:
        """Leave out the beginning of a range that has its verdicts.

        The queue that waits for those joins what it reads, and would so hide an earlier hole.
        """
        partition, start, end, records = part
        if not self.skip_count or end - start < 2:
            return part
        start, self.skip_count = min(start + self.skip_count, end - 1), 0
        self.on_skipped()
        return RecordRange(partition, start, end, [r for r in records if r.offset >= start])

    def _mistaken(self, topic: str, part: RecordRange) -> RecordRange:
        partition, start, end, _ = part
        if self.back_count:
            start = max(self._cluster.offsets(topic)[partition][0], start - self.back_count)
            self.back_count = 0
        else:
            return part
        return self._cluster.read(topic, partition, start, end)
