"""Gives the rows of one commit their stamps, from what a state partition holds at one moment."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from schemas.changes import DRIFT_MS_MAX, StateChange
from schemas.clocks import stamp_wall_ms
from schemas.errors import ClockTooFarError
from schemas.ids import Version
from streams.state.crdt.partition import PartitionState
from streams.state.tables.ages import REMEMBERED_MS
from streams.state.tables.drops import Drop, Successor
from streams.state.tables.erasures import Erased, InputRecord
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.old_rows import OldRow
from streams.state.tables.looks import Looks
from streams.state.tables.positions import InputNote, Position
from streams.state.tables.rows import Row, row_change
from streams.state.tables.stamps import (
    Current,
    Timing,
    following_stamp,
    has_lane,
    is_after,
    is_old,
    lane_of,
    row_stamp,
    stamp_after_erasure,
)


class InputRow(NamedTuple):
    """A row, and the record that it was read from.

    Attributes:
        time_ms: The record's timestamp.
        written_ms: When the row counts as written.
        is_undated: See `Timing`.
        is_event: It is a database's change event, or the tombstone of one.
        is_overdue: That event was made before the input changed hands, and sent after that.
    """

    row: Row
    partition: int
    offset: int
    time_ms: int
    written_ms: int
    is_undated: bool = False
    is_event: bool = False
    is_overdue: bool = False


class AppendOrder(NamedTuple):
    """What is known of when the records of a fetch were appended.

    Attributes:
        copied: By the input's partition, the offsets that the mirror or a failback has written.
    """

    looks: Looks
    copied: Mapping[int, Sequence[range]] = {}


class Stamper:
    """Takes rows in their order. `now_ms` is Kafka's time; without an `order`, times decide.

    Attributes:
        changes: The last one of each entity.
        old: By entity, those that may bring back a row whose delete is forgotten.
        late_count: The records that have followed a row, but were too old to replace it.
    """

    def __init__(
        self,
        context: TableContext,
        topic: str,
        state: PartitionState,
        note: InputNote,
        now_ms: int,
        order: AppendOrder | None,
    ) -> None:
        self.changes: dict[str, StateChange] = {}
        self.old: dict[str, OldRow] = {}
        self.late_count = 0
        self._region = context.region
        self._erasures = context.erasures
        self._judge = context.erasures.judge_of(topic)
        self._drop = context.drops.get(topic)
        self._choice = context.choices.of(topic)
        self._is_copy = context.is_copy(topic)
        self._state = state
        self._note = note
        self._now_ms = now_ms
        self._order = order
        self._latest_ms: dict[int, int] = {}  # by the input's partition
        self._highest = 0  # of the stamps

    def add_fetched(self, rows: Iterable[InputRow], positions: dict[int, Position]) -> None:
        """Stamp the rows of a fetch, and note their times in `positions`."""
        self._latest_ms = {number: position.latest_ms for number, position in positions.items()}
        for one in rows:
            self._add(one, is_replayed=False, is_in_order=True)
        self._check_clock()
        for number, position in positions.items():
            positions[number] = position._replace(latest_ms=self._latest_ms[number])

    def add_replayed(self, one: InputRow, *, is_last: bool) -> None:
        """Stamp the row of a dead letter, which `is_last` if no record of its key follows it."""
        self._add(one, is_replayed=True, is_in_order=is_last)
        self._check_clock()

    def is_follower(self, one: InputRow) -> bool:
        """Tell whether a record follows a row with a later time."""
        entity = self._state.read(one.row.entity_id)
        if entity is None or (version := entity.version) is None:
            return False
        return one.time_ms <= stamp_wall_ms(version.stamp) and self._follows(one, version)

    def _add(self, one: InputRow, *, is_replayed: bool, is_in_order: bool) -> None:
        row, partition, offset, time_ms = one.row, one.partition, one.offset, one.written_ms
        stamp_of = row_stamp
        if self._judge is not None:
            erased = self._judge(row.entity_id, self._record(one, is_replayed=is_replayed))
            if erased is Erased.SINCE:
                return
            stamp_of = stamp_after_erasure if erased is Erased.BEFORE else row_stamp
        entity = self._state.read(row.entity_id)
        version = None if entity is None else entity.version
        drop = self._drop or Drop.shown_by(entity)
        if drop and version and drop.covers(version.stamp):
            version = None
        current = self._current(row.entity_id, version)
        if one.is_overdue and current and is_after(current.stamp, time_ms):
            return
        previous_ms = self._latest_ms.get(partition, 0)
        lane = lane_of(self._note.reading, partition)
        sent_ms = one.time_ms if one.is_event else None
        timing = Timing(time_ms, lane, previous_ms, is_in_order, sent_ms, one.is_undated)
        self._latest_ms[partition] = max(previous_ms, min(time_ms, self._now_ms))
        if version and not is_replayed and self._has_lost(one, version):
            return
        if drop is None:
            stamp = stamp_of(timing, current, self._now_ms)
        else:
            stamp = self._successor(drop, one).stamp(stamp_of, timing, current, self._now_ms)
        if version and current and (stamp or current.stamp) <= version.stamp:
            stamp = self._above(version, one, timing) or stamp
        if stamp is None:
            return
        self.changes[row.entity_id] = row_change(row, stamp, self._region, f"{partition}/{offset}")
        self._highest = max(self._highest, stamp)
        self.old.pop(row.entity_id, None)
        if time_ms < self._now_ms - REMEMBERED_MS and self._may_resurrect(row, stamp):
            self.old[row.entity_id] = OldRow(partition, offset, one.is_undated)

    def _successor(self, drop: Drop, one: InputRow) -> Successor:
        place = self._note.topic_id, one.partition, one.offset
        old_rows = self._choice.of(*place, self._now_ms, is_arriving=self._is_copy)
        return Successor(drop, self._region, old_rows)

    def _current(self, entity_id: str, version: Version | None) -> Current | None:
        if earlier := self.changes.get(entity_id):
            return Current(earlier["hybrid_timestamp"] or 0, is_own=True)
        if version is None:
            return None
        return Current(version.stamp, version.region == self._region, version.region > self._region)

    def _above(self, version: Version, one: InputRow, timing: Timing) -> int | None:
        """Return the stamp with which a record replaces a later row; None unless it does."""
        if not self._follows(one, version):
            return None
        stamp = following_stamp(timing, version.stamp, self._now_ms)
        if stamp is None:
            self.late_count += 1
        else:
            latest_ms = self._latest_ms.get(one.partition, 0)
            self._latest_ms[one.partition] = max(latest_ms, stamp_wall_ms(stamp))
        return stamp

    def _follows(self, one: InputRow, version: Version) -> bool:
        """Tell whether a producer has appended a record after another writer's row was merged."""
        if self._order is None or one.is_event or self._is_of_our_input(version):
            return False
        looks, copied = self._order
        if any(one.offset in offsets for offsets in copied.get(one.partition, ())):
            return False
        return looks.follows(one.partition, one.offset, self._state.partition, version)

    def _has_lost(self, one: InputRow, version: Version) -> bool:
        """Tell whether another writer's row has outlasted a record's earlier reading.

        A record from the future counts as written when it is loaded, so it would win this time.
        """
        is_judged = one.offset < self._note.judged_ends.get(one.partition, 0)
        return is_judged and not self._is_of_our_input(version)

    def _is_of_our_input(self, version: Version) -> bool:
        return version.region == self._region and has_lane(version.stamp)

    def _may_resurrect(self, row: Row, stamp: int) -> bool:
        """Tell whether a key shows nothing that is sure to be later than a forgotten delete."""
        if row.document is None or not is_old(stamp):
            return False
        entity = self._state.read(row.entity_id)
        if entity is None or (version := entity.version) is None:
            return True
        return not entity.is_visible and is_old(version.stamp)

    def _record(self, one: InputRow, *, is_replayed: bool) -> InputRecord:
        # A snapshot may update a row that was written again after its erasure.
        is_update = one.is_undated and self._has_live_row(one.row.entity_id)
        is_dated = one.is_event and one.row.document is not None and not is_update
        event_ms = one.written_ms if is_dated else None
        topic_id = self._note.topic_id
        return InputRecord(topic_id, one.partition, one.offset, one.time_ms, is_replayed, event_ms)

    def _has_live_row(self, entity_id: str) -> bool:
        """Tell whether a key has a row of ours that no erasure is about to delete."""
        if entity_id in self.changes:
            return self.changes[entity_id]["document"] is not None
        entity = self._state.read(entity_id)
        is_ours = entity and entity.version and entity.version.region == self._region
        if not (entity and is_ours and entity.is_visible):
            return False
        return not self._erasures.is_pending(entity_id, self._state.partition)

    def _check_clock(self) -> None:
        if (ahead_ms := stamp_wall_ms(self._highest) - self._now_ms) > DRIFT_MS_MAX:
            cause = (
                "Kafka's clock has gone back, or is behind another region's, so rows wait for "
                f"{ahead_ms / 1_000:,.0f} s"
            )
            raise ClockTooFarError(cause).logged_as(cause)
