"""A table's drop, and how a later table of its name gets above the drop's deletes. Pure.

The deletes share one millisecond, just after the last write of the dropped table. A later table
ignores whatever a key has up to then. Its records with a later time need nothing else.

An *early* record would lose against those deletes, so it counts as written just after them. That
keeps the order within a partition, but none between partitions or regions. So only one region, the
*heir*, loads early records unasked. A snapshot's rows have no order to lose, and load anywhere.

For example, the last row was written at 12:00, and both regions add the table again on their old
topics. The heir loads its records. The other region is refused, because its record of 11:00 could
not be compared with the heir's of 10:00.
"""

import enum
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Self

from schemas.changes import AGE_MS_MAX
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import TableError
from streams.state.crdt.entity import Entity
from streams.state.tables.declarations import OldRows
from streams.state.tables.stamps import SNAPSHOT_MS, Current, Timing, partition_in

DROPPED_TYPE: Final = "dwcp.dropped"  # of a drop's deletes
EARLY_MS: Final = 2 * AGE_MS_MAX  # for so long after a drop, as long as any delete is remembered

# The milliseconds after the deletes at which early records count as written.
_SNAPSHOTS_MS: Final = 1
_OTHERS_MS: Final = 2
HEIR_MS: Final = 3

StampOf = Callable[[Timing, Current | None, int], int | None]


class DropStage(enum.IntEnum):
    """How far a drop is in a region. Each stage begins only once all regions have the former."""

    CLOSED = 1  # the table cannot start
    DELETING = 2
    DONE = 3


class Drop(NamedTuple):
    """The last drop of a table. Of two, the greater holds.

    Attributes:
        attempt: Counts the drops of this name, also the interrupted ones.
        region: Which has begun it.
        time_ms: The stamp of its deletes, in Unix milliseconds.
        heir: The region that loads early records unasked.
    """

    attempt: int = 0
    region: str = ""
    stage: DropStage = DropStage.DONE
    time_ms: int = 0
    heir: str = ""

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Self:
        """Undo `_asdict`; raises `LookupError`, `TypeError` or `ValueError`."""
        attempt, stage = int(fields["attempt"]), DropStage(fields["stage"])
        return cls(attempt, str(fields["region"]), stage, int(fields["time_ms"]), fields["heir"])

    @classmethod
    def shown_by(cls, entity: Entity | None) -> Self | None:
        """Return the drop that has deleted an entity, for a region that has joined since."""
        if entity is None or entity.entity_type != DROPPED_TYPE or entity.version is None:
            return None
        return cls(time_ms=stamp_wall_ms(entity.version.stamp))

    @property
    def is_done(self) -> bool:
        """Whether the name is free for a table."""
        return self.stage is DropStage.DONE

    @property
    def early_until_ms(self) -> int:
        """The time of the last early record."""
        return self.time_ms + HEIR_MS

    def covers(self, stamp: int) -> bool:
        """Tell whether a row or tombstone stems from before the drop."""
        return stamp_wall_ms(stamp) <= self.time_ms

    def is_remembered(self, now_ms: int) -> bool:
        """Tell whether early records still count as written after the deletes."""
        return now_ms < self.time_ms + EARLY_MS

    def early_refusal(self, region: str) -> str:
        """Say why a region does not load an early record unasked, and what to do."""
        rivals = "those of another partition" if region == self.heir else "other regions'"
        return (
            f"it has records from before {_moment(self.early_until_ms)}, when its dropped table "
            f"ended, and these cannot be ordered against {rivals}. Produce the rows again and "
            "give `--old-rows skip`, give `--old-rows load` although an older row may then win, or "
            f"wait until {_moment(self.time_ms + EARLY_MS)}"
        )


class Successor(NamedTuple):
    """A table in one region, after a drop of its name."""

    drop: Drop
    region: str
    old_rows: OldRows

    def stamp(
        self, stamp_of: StampOf, timing: Timing, current: Current | None, now_ms: int
    ) -> int | None:
        """Return what `stamp_of` does, but above the deletes; raises `TableError` for a guess.

        `current` is None for a row or tombstone that the drop `covers`.
        """
        drop = self.drop
        if timing.time_ms <= drop.early_until_ms and drop.is_remembered(now_ms):
            if (after_ms := self._after_ms(timing, current)) is None:
                return None
            timing = timing._replace(time_ms=drop.time_ms + after_ms)
        stamp = stamp_of(timing, current, now_ms)
        # A week after the deletes, an old row's window begins just below them.
        return stamp and max(stamp, pack_stamp(drop.time_ms + 1, timing.lane))

    def _after_ms(self, timing: Timing, current: Current | None) -> int | None:
        """Return how long after the deletes an early record counts as written; None skips it."""
        if timing.is_undated and timing.time_ms == SNAPSHOT_MS:
            return _SNAPSHOTS_MS
        is_heir = self.region == self.drop.heir
        is_guess = not is_heir or self._is_from_other_partition(current, timing.lane)
        if is_guess and self.old_rows is OldRows.ASK:
            refusal = self.drop.early_refusal(self.region)
            raise TableError(refusal).logged_as(refusal)
        if is_guess and self.old_rows is OldRows.SKIP:
            return None
        return HEIR_MS if is_heir else _OTHERS_MS

    def _is_from_other_partition(self, current: Current | None, lane: int) -> bool:
        """Tell whether the key's row is an early record of ours from another partition."""
        if current is None or not current.is_own:
            return False
        is_early = stamp_wall_ms(current.stamp) == self.drop.early_until_ms
        return is_early and partition_in(current.stamp) != partition_in(lane)


def _moment(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1_000 + 1, UTC):%Y-%m-%d %H:%M:%S} UTC"
