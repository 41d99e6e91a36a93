"""Collects the writes that may have overtaken a partition's rerouted changes.

A partition that gets no copies collects nothing. At the first copy it reads both of its topics
again, from the time at which the misplaced change was written. From then on it notes each record
that it applies. After a minute it forgets all, and the next copy begins anew.

A long backlog does not fit into memory. Then only the writes directly after a copy's original are
collected, because among those the timestamps mislead.
"""

import asyncio
import contextlib
import math
from collections.abc import Mapping
from typing import Final

from connectors.errors import CorruptBatchError
from connectors.log import LogRecord
from connectors.records import records_until
from schemas.changes import is_rerouted
from schemas.clocks import stamp_wall_ms
from schemas.errors import EventError
from streams.state.crdt.outcomes import Position, changes_of
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.applying.write_reader import WriteReader
from streams.state.partitions.context import PartitionContext
from streams.state.records.replication import read_origin
from streams.state.records.rerouting import RESENT_HEADER
from streams.state.rules.overtaking import acts_anywhere
from streams.state.rules.recent_writes import RecentWrite, RecentWrites
from streams.topics import REPLICA, STATE

WATCH_MS: Final = 60_000
PART_MS: Final = 10_000  # for so long, a part of a backlog also has to do for earlier copies
EARLIER_MS: Final = 250  # the next copies, from other partitions, may be a little older
READ_BYTES_MAX: Final = 8 << 20  # of each topic
KEPT_BYTES_MAX: Final = 3 * READ_BYTES_MAX
STEP_COPIES: Final = 50  # in one turn of the event loop; in a backlog each meets many later writes
_WRITE_BYTES: Final = 600  # in memory, beside its record


class Witness:
    """The witness fills a partition's `RecentWrites`.

    Args:
        positions: A live view of the next offset to apply, by topic.

    Attributes:
        is_watching: Each record has to be noted before it is applied.
    """

    def __init__(
        self,
        context: PartitionContext,
        state: PartitionState,
        recent: RecentWrites,
        positions: Mapping[str, int],
    ) -> None:
        self.is_watching = False
        self._log = context.log
        self._region = context.view.region
        self._state = state
        self._recent = recent
        self._positions = positions
        self._reading = asyncio.Lock()
        self._covered_ms = (math.inf, math.inf)  # copies of these times need no reading
        self._expiry_ms = 0  # by the append times of our log
        self._size_bytes = 0
        self._step_count = 0
        self._reader = WriteReader(self._region, state)

    def is_prepared(self, record: LogRecord) -> bool:
        """Tell whether a record of our log can be reviewed without `prepare`."""
        return self._step_count < STEP_COPIES and self._lacking_ms(record) is None

    async def prepare(self, record: LogRecord) -> None:
        """Read what the next record of our log needs, if it is a copy; raises `LogError`."""
        if self._step_count >= STEP_COPIES:
            self._step_count = 0
            await asyncio.sleep(0)
        if self.is_prepared(record):
            return
        async with self._reading:  # a replay and the consumer may apply at the same time
            if (written_ms := self._lacking_ms(record)) is not None:
                await self._read(written_ms, record)

    def note(self, record: LogRecord, position: Position) -> None:
        """Note a record that is about to be applied."""
        if position.offset < self._state.vector.get(position.region, 0):
            return
        if (
            position.region == self._region
            and self._is_spent(record)
            and not self._is_needed(record)
        ):
            self._forget()
            return
        for write in self._reader.writes_of(record, position):
            self._recent.current = write
            self._step_count += write.source[1] is not None
            if not self._is_partial:
                self._keep(write)
        if not self._is_partial:
            self._size_bytes += record.size_bytes

    def note_transfer(self) -> None:
        """Note that entities have got writes which are in neither topic."""
        self._recent.complete_from_ms = math.inf

    @property
    def _is_partial(self) -> bool:
        return self._covered_ms[1] < math.inf

    def _is_spent(self, own_record: LogRecord) -> bool:
        return own_record.record_time_ms >= self._expiry_ms or self._size_bytes > KEPT_BYTES_MAX

    def _is_needed(self, record: LogRecord) -> bool:
        return self._reading.locked() or self._copied_ms(record) is not None

    def _copied_ms(self, record: LogRecord) -> int | None:
        """Return when a copy's original was written; None if no review will ask."""
        if all(name != RESENT_HEADER for name, _ in record.headers):
            return None
        with contextlib.suppress(EventError):
            for change in changes_of(record.value, self._region)[1]:
                if is_rerouted(change) and not acts_anywhere(change):
                    return stamp_wall_ms(change["hybrid_timestamp"] or 0)
        return None

    def _lacking_ms(self, record: LogRecord) -> int | None:
        """Return the time from which the topics have to be read for a record, if they have to."""
        is_new = record.offset >= self._state.vector.get(self._region, 0)
        if not is_new or (written_ms := self._copied_ms(record)) is None:
            return None
        from_ms, to_ms = self._covered_ms
        is_covered = from_ms <= written_ms <= to_ms and not self._is_spent(record)
        return None if is_covered else written_ms

    def _forget(self) -> None:
        self.is_watching = False
        self._recent.clear()
        self._covered_ms = (math.inf, math.inf)
        self._size_bytes = 0
        self._reader = WriteReader(self._region, self._state)

    async def _read(self, written_ms: int, copy: LogRecord) -> None:
        """Collect the applied records from a time on. `note` gets those that follow meanwhile."""
        self._forget()
        self.is_watching = True
        self._expiry_ms = copy.record_time_ms + WATCH_MS
        from_ms = max(0, written_ms - EARLIER_MS)
        replica_end = self._positions[REPLICA]
        own_ms = await self._read_topic(STATE, from_ms, copy.offset)
        to_ms = min(own_ms, await self._read_topic(REPLICA, from_ms, replica_end))
        if to_ms == math.inf:
            self._recent.complete_from_ms = from_ms
            self._covered_ms = (from_ms, to_ms)
        else:
            self._expiry_ms = copy.record_time_ms + PART_MS
            self._covered_ms = (0, max(to_ms, written_ms + EARLIER_MS))

    async def _read_topic(self, topic: str, from_ms: int, end: int) -> float:
        """Return the time up to which it was read; infinite if that is its end."""
        partition, bytes_max = self._state.partition, self._size_bytes + READ_BYTES_MAX
        starts = await self._log.offsets_at(topic, {partition: from_ms})
        records = records_until(self._log, topic, starts, {partition: end})
        try:
            async with contextlib.aclosing(records):
                async for _, record in records:
                    if self._size_bytes > bytes_max:
                        return record.record_time_ms
                    self._keep_stored(topic, record)
        except CorruptBatchError:  # it was applied before the damage
            return from_ms
        return math.inf

    def _keep_stored(self, topic: str, record: LogRecord) -> None:
        with contextlib.suppress(EventError):
            region, offset = self._region, record.offset
            if topic == REPLICA:
                region, _, offset = read_origin(record.headers)
            position = Position(region, offset, record.record_time_ms)
            for write in self._reader.writes_of(record, position):
                self._keep(write)
            self._size_bytes += record.size_bytes

    def _keep(self, write: RecentWrite) -> None:
        self._recent.add(write)
        self._size_bytes += _WRITE_BYTES
