"""Which row a shared table may end with. It knows records and their times, and no stamps.

- Within a partition the next record wins, and it counts as no older than those before it.
- Otherwise the later time wins. A time in the future counts as the moment of loading.
- A record that follows another writer's row wins if it is at most five minutes older, and then
  counts as just after that row. If nobody can know whether it follows, either may win.
- Times that are older than a week are compared by the hour. A row that has won such a comparison
  within its hour may count as an hour later.
"""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field

HOUR_MS = 3_600_000
RECENT_MS = 7 * 24 * HOUR_MS - HOUR_MS
LATE_MS = 300_000
CLOCK_MS = 250  # how well a node knows its broker's time


@dataclass(eq=False)
class Write:
    """A record, or a write over HTTP, which has a partition of its own.

    Attributes:
        row: None for a delete.
        is_certain: Otherwise DWCP may never have seen it.
        follows: Writes that its region is known to have shown before it was appended.
        may_follow: All that its region may have had by then; None for every earlier write.
    """

    region: str
    partition: object
    row: object
    time_ms: int
    written_ms: int
    is_certain: bool = True
    was_shown: bool = False
    follows: Collection = field(default=(), repr=False)
    may_follow: Collection | None = field(default=None, repr=False)

    @property
    def earliest_ms(self):
        return min(self.time_ms, self.written_ms - CLOCK_MS)


class SharedTable:
    def __init__(self):
        self._writes = defaultdict(list)  # by key, in the order of writing

    def write(self, key, write):
        self._writes[key].append(write)
        return write

    def write_of(self, key, row):
        return next((write for write in self._writes[key] if write.row == row), None)

    def compact(self, region):
        """Note that a region's input has kept only each key's last record."""
        for key in self._writes:
            for *earlier, last in self._partitions(key):
                for write in earlier if last.region == region else ():
                    write.is_certain = False

    def note_history(self, key, rows):
        """Take the rows that one output has had for a key. Equal rows must be one write."""
        reached = {}
        for row in (row for row in rows if row is not None):
            writes = self._writes[key]
            index = next((n for n, write in enumerate(writes) if write.row == row), None)
            assert index is not None, f"nobody has committed {row} for {key}"
            write = writes[index]
            write.was_shown = True
            place = (write.region, write.partition)
            assert index >= reached.get(place, 0), f"{key} went back to {write}"
            reached[place] = index

    def allowed(self, key, regions, now_ms):
        """Return the rows that a key may have once these regions have loaded and shared all."""
        partitions = [one for one in self._partitions(key) if one[-1].region in regions]
        latest_ms = _latest_times(self._writes[key], now_ms)
        rows = [
            last.row
            for *_, last in partitions
            if not any(
                _beats(theirs, last, latest_ms[last], now_ms)
                for theirs in partitions
                if theirs[-1] is not last
            )
        ]
        return rows if partitions else [None]

    def check(self, tables, now_ms):
        """Judge the regions' final rows, given by region and key."""
        for key in {*self._writes}.union(*tables.values()):
            rows = {region: table.get(key) for region, table in tables.items()}
            first, *others = rows.values()
            assert all(row == first for row in others), f"{key}: {rows} of {self._writes[key]}"
            allowed = self.allowed(key, tables.keys(), now_ms)
            assert first in allowed, f"{key}: {first}, not {allowed} of {self._writes[key]}"

    def _partitions(self, key):
        partitions = defaultdict(list)
        for write in self._writes[key]:
            partitions[write.region, write.partition].append(write)
        return [*partitions.values()]


def _latest_times(writes, now_ms):
    """Return the latest time that each write may count as."""
    latest_ms = {}
    for write in writes:
        times_ms = [min(write.time_ms, now_ms)]
        for earlier, time_ms in latest_ms.items():
            if (earlier.region, earlier.partition) == (write.region, write.partition):
                times_ms.append(time_ms)
            elif _may_follow(write, earlier):
                times_ms.append(min(time_ms, write.time_ms + LATE_MS) + 1)
        latest_ms[write] = max(times_ms)
    return latest_ms


def _may_follow(write, earlier):
    is_record = isinstance(write.partition, int)
    is_same_input = earlier.region == write.region and isinstance(earlier.partition, int)
    was_there = write.may_follow is None or earlier in write.may_follow
    is_near = write.time_ms >= earlier.earliest_ms - LATE_MS
    return is_record and not is_same_input and was_there and is_near


def _beats(theirs, last, latest_ms, now_ms):
    def is_later(write):
        is_recent = last.earliest_ms > now_ms - RECENT_MS
        if last in write.follows and is_recent and write.time_ms >= latest_ms - LATE_MS:
            return True
        if write.earliest_ms > now_ms - RECENT_MS:
            return write.earliest_ms > latest_ms
        return write.earliest_ms // HOUR_MS > latest_ms // HOUR_MS + 1

    return any(is_later(write) for write in theirs if write.is_certain or write.was_shown)
