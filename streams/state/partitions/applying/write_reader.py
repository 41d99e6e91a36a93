"""Tells where and when the changes of applied records were written. Pure."""

from collections.abc import Iterator

from connectors.log import LogRecord
from schemas.changes import LATE, StateChange, is_rerouted, only_overwrites
from schemas.clocks import stamp_wall_ms
from schemas.errors import EventError
from schemas.ids import Version
from schemas.input_forms import form_of
from schemas.partitioning import partition_of
from streams.state.crdt.outcomes import Position, changes_of
from streams.state.crdt.partition import PartitionState
from streams.state.records.conversion import original_offset
from streams.state.records.rerouting import (
    CONDITIONAL_HEADER,
    checked_stamp,
    resent_place,
)
from streams.state.rules.edits import Edits
from streams.state.rules.recent_writes import RecentWrite


class WriteReader:
    """The reader dates a copy or a conversion by its original, and any other record by itself."""

    def __init__(self, region: str, state: PartitionState) -> None:
        self._region = region
        self._state = state
        self._originals_ms: dict[int, int] = {}  # of the records that await their conversions

    def writes_of(self, record: LogRecord, position: Position) -> Iterator[RecentWrite]:
        """Yield the writes of a record. Those of our log have to come in order."""
        region, offset, time_ms, _ = position
        appended_ms = self._appended_ms(record) if region == self._region else time_ms
        is_conditional = region == self._region and CONDITIONAL_HEADER in dict(record.headers)
        for index, change, stamp in self._changes_of(record, region):
            written_ms, partition = appended_ms, None
            if is_rerouted(change):
                written_ms, partition = stamp_wall_ms(stamp), (resent_place(record) or (-1, 0))[0]
            elif change["change_id"].endswith(LATE) and only_overwrites(change):
                continue  # it goes by its timestamp, wherever it stands
            version, source = Version(stamp, region, offset, index), (region, partition)
            entity_id = change["entity_id"]
            yield RecentWrite(entity_id, source, written_ms, version, Edits(change), is_conditional)

    def _appended_ms(self, record: LogRecord) -> int:
        """Return the append time of a record of our log, or else of its original."""
        if form_of(record.value, record.headers):
            self._originals_ms[record.offset] = record.record_time_ms
        if (original := original_offset(record)) is None:
            return record.record_time_ms
        return self._originals_ms.pop(original, 0)  # else it is older than all that was read

    def _changes_of(self, record: LogRecord, region: str) -> Iterator[tuple[int, StateChange, int]]:
        """Yield the valid changes of this partition, each with its index and stamp."""
        try:
            _, changes = changes_of(record.value, region)
        except EventError:
            return
        state = self._state
        for index, change in enumerate(changes):
            is_here = partition_of(change["entity_id"], state.partition_count) == state.partition
            if is_here and "steps" not in change:
                try:
                    stamp = checked_stamp(change, region, record.record_time_ms, 2)
                except EventError:
                    continue
                yield index, change, stamp
