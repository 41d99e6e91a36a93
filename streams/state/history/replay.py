"""Applies the writes up to a time to a checkpoint. Pure.

A write counts from its hybrid timestamp, which is its origin's, wherever it stands in a log. For
example, a peer was cut off from 11:00 to 13:00. Its write of 11:30 belongs to the state of 12:00,
although it arrived later. So does an event of 11:30 that was produced at 13:00.

No write counts from later than its append. So an amendment stays with its change, even if it is
stamped above a write from a clock that was ahead.

A row that replaces a later one of its input's partition gets that row's stamp, as when a producer
reprocesses old records. That stamp tells no time of its own, so the row counts from its append.
"""

import contextlib
import math
from collections.abc import Container, Iterable
from typing import Any, Final

from connectors.log import LogRecord
from schemas.changes import WITHHELD, StateChange
from schemas.clocks import stamp_wall_ms
from schemas.errors import EventError
from schemas.registry import encode_event, event_header
from schemas.state_records import MARK
from streams import topics
from streams.state.crdt.coverage import Coverage
from streams.state.crdt.outcomes import Position, changes_of
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState, bucket_of
from streams.state.records.replication import read_origin
from streams.state.tables.stamps import has_lane

_ENDLESS: Final = 1 << 62
_PLAIN_IDS: Final = (event_header("StateBatch"), event_header("StateChange"))  # unescaped in them


class Past:
    """Some buckets of a partition at a time. Only the entities with a prefix come out right.

    Attributes:
        state: Load the checkpoint into it first.
        written_since: The entities that have a later write, up to `until_ms`.
    """

    def __init__(
        self,
        state: PartitionState,
        buckets: Container[int],
        prefix: str,
        time_ms: int,
        until_ms: float = -math.inf,
    ) -> None:
        self.state = state
        self.written_since: set[str] = set()
        state.expiry.now_ms = time_ms
        self._buckets = buckets
        self._prefix = prefix
        self._encoded_prefix = prefix.encode(errors="replace")
        self._time_ms = time_ms
        self._until_ms = until_ms
        self._origins: set[str] = set()

    def apply_own(self, region: str, records: Iterable[LogRecord]) -> None:
        """Take the next records of our log."""
        for record in filter(self._may_matter, records):
            if record.size_bytes <= topics.SHIPPED_BYTES_MAX:  # else it is a dead letter
                self._apply(record.value, Position(region, record.offset, record.record_time_ms))

    def apply_copies(self, copies: Iterable[LogRecord]) -> None:
        """Take the next records of the replica topic."""
        for copy in filter(self._may_matter, copies):
            with contextlib.suppress(EventError):  # it names no origin, and is a dead letter
                region, _, offset = read_origin(copy.headers)
                self._apply(copy.value, Position(region, offset, copy.record_time_ms))

    def _may_matter(self, record: LogRecord) -> bool:
        value = record.value or MARK
        if value == MARK:
            return False
        return self._encoded_prefix in value or not value.startswith(_PLAIN_IDS)

    def _apply(self, event: bytes | None, position: Position) -> None:
        if position.region not in self._origins:
            self._pass_over_other_buckets(position.region)
        # The owner has passed such a record too: as a dead letter, or on an operator's word.
        with contextlib.suppress(EventError):
            if position.time_ms > self._time_ms:
                event = self._earlier_part(event, position)
            if event is not None:
                self.state.apply(event, position)

    def _pass_over_other_buckets(self, origin: str) -> None:
        """Let them seem to have all of a region's log, so that they take no memory."""
        self._origins.add(origin)
        everything = Coverage(dict.fromkeys(self._origins, _ENDLESS))
        for bucket in range(BUCKET_COUNT):
            if bucket not in self._buckets:
                self.state.cover(bucket, everything)

    def _earlier_part(self, event: bytes | None, position: Position) -> bytes | None:
        """Return what counts of a record that was appended after our time, if anything does."""
        producer, decoded = changes_of(event, position.region)
        changes = [*decoded]
        times_ms = [self._counted_ms(change, position) for change in changes]
        if max(times_ms, default=0) <= self._time_ms:  # also a switch of the merge rules
            return event
        for change, written_ms in zip(changes, times_ms, strict=True):
            if self._time_ms < written_ms <= self._until_ms:
                self._note_written(change["entity_id"])
        if min(times_ms) > self._time_ms:
            return None
        kept = [
            change if written_ms <= self._time_ms else _as_gap(change)
            for change, written_ms in zip(changes, times_ms, strict=True)
        ]
        return encode_event("StateBatch", {"producer": producer, "changes": kept})

    def _counted_ms(self, change: StateChange, position: Position) -> int:
        """Return a time by which to select a change that was appended after our time."""
        stamp = change["hybrid_timestamp"]
        if stamp and has_lane(stamp) and "steps" not in change:
            row = self.state.entities.get(change["entity_id"])
            if row and row.version and row.version[:2] == (stamp, position.region):
                return self._time_ms + 1  # an undo beats its stamp, however late it was appended
        return _written_ms(change, position.time_ms)

    def _note_written(self, entity_id: str) -> None:
        if entity_id.startswith(self._prefix) and bucket_of(entity_id) in self._buckets:
            self.written_since.add(entity_id)


def _written_ms(change: StateChange, appended_ms: int) -> int:
    """An amendment that only clears up has the stamp 0, which tells no time."""
    stamp = change["hybrid_timestamp"]
    return min(stamp_wall_ms(stamp), appended_ms) if stamp else appended_ms


def _as_gap(change: StateChange) -> Any:
    """Return what keeps a change's place in its batch, and has no effect."""
    return {**change, "entity_id": "", "key_space": WITHHELD}
