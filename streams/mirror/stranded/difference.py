"""Decides what to append for a partition's stranded records, and what groups then read. Pure.

In a compacted topic, each stranded key has one of these fates:

==========================================  =================  ==========================
in the survivor                             replay appends     skip appends
==========================================  =================  ==========================
written since the promotion                 nothing            nothing
last written before it                      stranded records   the survivor's last record
absent                                      stranded records   a tombstone
absent, and records may have expired        nothing: unknown   a tombstone
written since, but to another partition     nothing: unknown   nothing: unknown
==========================================  =================  ==========================

A record from before the promotion proves that none came later, because Kafka removes a key's older
records first. No timestamps are compared: producers may set any.

A key that is not stranded, that the survivor once had and now lacks, was deleted there. Its
tombstone has expired, so either choice appends a new one.

In other topics, keys matter only to `merge`, which leaves out those written since the promotion.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from connectors.log import LogRecord
from schemas.errors import InvalidChangeError
from streams.mirror.stranded.model import (
    APPENDING,
    REPLAYING,
    Choice,
    Divergence,
    GroupEffect,
    Keys,
)

MEMORY_BYTES_MAX: Final = 128 << 20
KEYS_LISTED: Final = 10_000  # of one partition
_KEY_BYTES: Final = 250  # of memory, besides the key itself
_OFFSET_BYTES: Final = 100


@dataclass(slots=True)
class _Key:
    is_compacted: bool
    stranded: list[int] = field(default_factory=list)
    home_offset: int = -1  # of its last record there that is not stranded
    has_home_value: bool = False
    survivor_offset: int | None = None  # of its last record there
    has_survivor_value: bool = False
    is_rewritten: bool = False
    is_moved: bool = False
    is_appended: bool = False  # for an earlier divergence of this failback


class Reader(NamedTuple):
    """A consumer group in one partition.

    Attributes:
        home_offset: Its commit at home; 0 without one.
        survivor_offset: Its commit in the survivor, if that goes home with it.
        rewound: Shared records that it has read at home, but not in the survivor.
        outage_read: Records that it has read in the survivor, and that lie ahead of it at home.
    """

    home_offset: int
    survivor_offset: int | None
    rewound: int = 0
    outage_read: int = 0


class Difference:
    """Give it the stranded records first, then the home's others, then the survivor's.

    Args:
        expired_ms: Older records are past retention, so either log may have dropped them.

    Attributes:
        may_lack_writes: The survivor may have lost records that it got since the promotion.
        mirrored: Offsets at home whose records the survivor has certainly had.
        is_partial: Keys that are not stranded did not fit into memory.
        lacks_keys: The stranded keys of a topic without compaction did not fit.
    """

    def __init__(self, divergence: Divergence, expired_ms: float) -> None:
        self.may_lack_writes = self.is_partial = False
        self.mirrored = range(0)
        self.lacks_keys = False
        self.size_bytes = 0
        self._divergence = divergence
        self._expired_ms = expired_ms
        self._keys: dict[bytes, _Key] = {}
        self._unkeyed: list[range] = []  # stranded offsets that `_keys` lacks

    @property
    def has_keys(self) -> bool:
        """Whether any record so far had a key."""
        return bool(self._keys)

    def add_stranded(self, records: Iterable[LogRecord]) -> None:
        """Raise InvalidChangeError if they do not fit into memory."""
        for record in records:
            is_full = not self._divergence.is_compacted and self.size_bytes > MEMORY_BYTES_MAX // 2
            self.lacks_keys |= is_full
            if not is_full and (key := self._key(record, may_add=True)):
                key.stranded.append(record.offset)
                key.has_home_value = record.value is not None
            elif self._unkeyed and self._unkeyed[-1].stop == record.offset:
                self._unkeyed[-1] = range(self._unkeyed[-1].start, record.offset + 1)
                continue
            else:
                self._unkeyed.append(range(record.offset, record.offset + 1))
            self.size_bytes += _OFFSET_BYTES
        if self.size_bytes > MEMORY_BYTES_MAX:
            remedy = (
                "too many keys are stranded to compare them: save what you need of the topic in "
                "its old region and delete it there, and the failback copies it whole"
            )
            raise InvalidChangeError("topic", self._divergence.topic, remedy)

    def add_home(self, records: Iterable[LogRecord]) -> None:
        """Take the home's records from before and after the stranded ones."""
        for record in records:
            # Later keys came from the survivor, or belong to another divergence.
            is_shared = record.offset < self._divergence.from_offset
            key = self._key(record, may_add=is_shared and self._may_add(record))
            if key and not (key.stranded and record.offset < key.stranded[-1]):
                key.home_offset = record.offset
                key.has_home_value = record.value is not None

    def add_survivor(self, records: Iterable[LogRecord]) -> None:
        """Take the survivor's records, without those that this failback has appended."""
        for record in records:
            is_new = record.offset >= self._divergence.promoted_at
            if key := self._key(record, may_add=not is_new and self._may_add(record)):
                key.survivor_offset, key.is_rewritten = record.offset, is_new
                key.has_survivor_value = record.value is not None

    def add_appended(self, records: Iterable[LogRecord]) -> None:
        """Take what was appended for earlier divergences: a replay must still follow that."""
        for key in filter(None, map(self._key, records)):
            key.is_appended = True

    def add_other_partition(self, records: Iterable[LogRecord]) -> None:
        """Take what another partition of the survivor has got since the promotion."""
        for key in filter(None, map(self._key, records)):
            key.is_moved = True

    def for_stranded(self, choice: Choice, record: LogRecord, now_ms: int) -> LogRecord | None:
        """Return what to append for a stranded record."""
        key = self._key(record)
        if choice in REPLAYING:
            return record if key is None or self._is_replayed(choice, key) else None
        if key and _is_undone(key) and not key.has_survivor_value:
            tombstone = LogRecord(record.offset, now_ms, record.key, None, ())
            return tombstone if record.offset == key.stranded[-1] else None
        return None

    def is_restored(self, record: LogRecord) -> bool:
        """Tell whether skipping appends this record of the survivor again."""
        key = self._key(record)
        is_last = key is not None and key.survivor_offset == record.offset and _is_undone(key)
        return is_last and record.value is not None

    def restored_offsets(self) -> list[int]:
        """Return the offsets of those records, ascending."""
        keys = (key for key in self._keys.values() if _is_undone(key) and key.has_survivor_value)
        return sorted(key.survivor_offset or 0 for key in keys)

    def tombstones(self, now_ms: int) -> list[LogRecord]:
        """Return one for each of `deleted_keys`, ascending by the key's offset at home."""
        return sorted(
            LogRecord(key.home_offset, now_ms, name, None, ())
            for name, key in self._keys.items()
            if self._is_deleted(key)
        )

    def needed_offsets(self, choice: Choice) -> list[range]:
        """Return the stranded offsets that a choice cannot do without, ascending.

        Compaction may remove all but the last record of a key, which changes no table.
        """
        if choice in REPLAYING:
            keys = [key for key in self._keys.values() if self._is_replayed(choice, key)]
        else:
            keys = [k for k in self._keys.values() if _is_undone(k) and not k.has_survivor_value]
        first = -1 if self._divergence.is_compacted else 0
        runs = [range(offset, offset + 1) for key in keys for offset in key.stranded[first:]]
        runs += self._unkeyed if choice in REPLAYING else ()
        return sorted(runs, key=lambda run: run.start)

    def append_count(self, choice: Choice) -> int:
        """Return how many records a choice appends."""
        if choice not in APPENDING:
            return 0
        deleted = sum(map(self._is_deleted, self._keys.values()))
        if choice is Choice.SKIP:
            return deleted + sum(map(_is_undone, self._keys.values()))
        return deleted + self._replayed(choice, self._divergence.to_offset)

    def rewritten_keys(self) -> Keys:
        """Return the stranded keys that the survivor has written since the promotion."""
        return self._listed(lambda key: bool(key.stranded) and (key.is_rewritten or key.is_moved))

    def deleted_keys(self) -> Keys:
        """Return the keys whose tombstones have expired in the survivor."""
        return self._listed(self._is_deleted)

    def home_only_keys(self) -> Keys:
        """Return the keys for which that is possible, but not certain."""
        return self._listed(lambda key: self._may_be_deleted(key) and not self._is_deleted(key))

    def differing_keys(self) -> Keys:
        """Return the keys whose last record at home is a stranded one."""
        return self._listed(lambda key: bool(key.stranded) and _differs(key))

    def unknown_keys(self, choice: Choice) -> Keys:
        """Return the keys that still differ after a choice."""

        def is_unknown(key: _Key) -> bool:
            if key.home_offset >= self._divergence.to_offset:
                return False
            if not key.stranded:
                is_settled = key.has_home_value == key.has_survivor_value
                is_settled |= choice in APPENDING and self._is_deleted(key)
            elif choice in REPLAYING:
                is_settled = self._is_replayed(choice, key)
            else:
                is_settled = not key.is_moved
            return _differs(key) and not is_settled

        return self._listed(is_unknown)

    def effect(self, choice: Choice, reader: Reader) -> GroupEffect:
        """Return what a group repeats and skips, once it continues at home."""
        end, offset = self._divergence.to_offset, reader.survivor_offset
        read = self._count(reader.home_offset)
        unread = self._count(end) - read
        replayed = self._replayed(choice, end)
        restored = len(self.restored_offsets()) if choice is Choice.SKIP else 0
        if offset is not None and offset < self._divergence.promoted_at:
            # One offset cannot say "read these shared records, then pass the stranded ones".
            return GroupEffect(would_repeat=reader.rewound + read + replayed + restored)
        if offset is None or (choice is Choice.KEEP and unread):
            outage = reader.outage_read
            return GroupEffect(would_repeat=outage + replayed + restored, outage=outage)
        duplicates = self._replayed(choice, reader.home_offset)
        skipped = unread - (replayed - duplicates)
        return GroupEffect(would_repeat=duplicates + restored, would_skip=skipped)

    def _is_replayed(self, choice: Choice, key: _Key) -> bool:
        is_superseded = key.is_rewritten or key.is_moved
        if not key.is_compacted:
            return choice is Choice.REPLAY or not is_superseded
        is_absent = key.survivor_offset is None and not key.is_appended
        return not (is_superseded or (is_absent and self.may_lack_writes))

    def _may_be_deleted(self, key: _Key) -> bool:
        is_shared = not key.stranded and key.home_offset < self._divergence.from_offset
        is_absent = key.survivor_offset is None and not key.is_moved
        return is_shared and is_absent and key.has_home_value and self.may_lack_writes

    def _is_deleted(self, key: _Key) -> bool:
        return self._may_be_deleted(key) and key.home_offset in self.mirrored

    def _replayed(self, choice: Choice, before: int) -> int:
        return self._count(before, partial(self._is_replayed, choice)) if choice in REPLAYING else 0

    def _count(self, before: int, selects: Callable[[_Key], bool] = bool) -> int:
        """Count the stranded records before an offset."""
        unkeyed = sum(len(range(run.start, min(run.stop, before))) for run in self._unkeyed)
        keys = filter(selects, self._keys.values())
        return unkeyed + sum(bisect_left(key.stranded, before) for key in keys)

    def _listed(self, selects: Callable[[_Key], bool]) -> Keys:
        names = sorted(name for name, key in self._keys.items() if selects(key))
        texts = [name.decode(errors="backslashreplace") for name in names[:KEYS_LISTED]]
        return Keys(count=len(names), first=texts)

    def _may_add(self, record: LogRecord) -> bool:
        is_in_doubt = self._divergence.is_compacted and self._divergence.tables_in_doubt
        if not is_in_doubt or record.record_time_ms < self._expired_ms:
            return False
        self.is_partial |= self.size_bytes > MEMORY_BYTES_MAX
        return not self.is_partial

    def _key(self, record: LogRecord, *, may_add: bool = False) -> _Key | None:
        if (name := record.key) is None:
            return None
        if may_add and name not in self._keys:
            self._keys[name] = _Key(self._divergence.is_compacted)
            self.size_bytes += _KEY_BYTES + len(name)
        return self._keys.get(name)


def _differs(key: _Key) -> bool:
    has_value = key.has_home_value or key.has_survivor_value
    return key.is_compacted and has_value and not key.is_rewritten


def _is_undone(key: _Key) -> bool:
    return bool(key.stranded) and _differs(key) and not (key.is_moved or key.is_appended)
