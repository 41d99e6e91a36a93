"""Sums up a compacted partition as a table, in bounded memory. Pure.

A record takes 16 bytes: a hash of its key, and a hash of its key and value. A table that does not
fit is read in several passes, each for a range of key hashes. The sum does not depend on those
ranges, so each region chooses its own.
"""

from array import array
from collections.abc import Iterable
from typing import Final, NamedTuple

from connectors.log import LogRecord
from streams.mirror.inspection.hashing import Hashing, short_hash

ENTRIES_MAX: Final = 4_000_000  # of one pass
BUCKETS: Final = 256  # only one of them at a time becomes a dictionary, which is ten times larger
_HASHES: Final = 1 << 64
_NO_VALUE: Final = 0


class TableSum(NamedTuple):
    """The keys that have a value, and a checksum of both."""

    keys: int
    checksum: int


class Terms(NamedTuple):
    """What both regions must do alike for their sums to be comparable.

    Attributes:
        since_ms: Older records count as deleted, because retention may remove them meanwhile.
        left_out: The `key_hash` of each key that does not count.
    """

    hashing: Hashing
    since_ms: float
    left_out: frozenset[int] = frozenset()


def key_hash(hashing: Hashing, key: bytes) -> int:
    """Name a key so that the other region recognises it."""
    return int.from_bytes(short_hash(hashing.key(key)))


class TablePass:
    """One reading of a log, for as many keys from the hash `first` on as fit into memory."""

    def __init__(self, terms: Terms, first: int = 0) -> None:
        self._terms = terms
        self._first = first
        self._end = _HASHES
        self._buckets = [array("Q") for _ in range(BUCKETS)]  # keys and entries alternate
        self._bucket_max = 2 * max(4, ENTRIES_MAX // BUCKETS)

    def add(self, records: Iterable[LogRecord]) -> None:
        """Take the log's next records."""
        hashing, since_ms, left_out = self._terms
        for _, time_ms, key, value, _ in records:
            if key is None:
                continue
            counted = hashing.key(key)
            shared = short_hash(counted)
            # For Kafka, keys that differ only in their schema id are two keys.
            own = int.from_bytes(shared if counted == key else short_hash(key))
            if not self._first <= own < self._end:
                continue
            entry = _NO_VALUE
            if not (value is None or time_ms < since_ms or int.from_bytes(shared) in left_out):
                entry = int.from_bytes(short_hash(shared + hashing.value(value)))
            bucket = self._buckets[own % BUCKETS]
            bucket.extend((own, entry))
            if len(bucket) >= self._bucket_max:
                self._compact(bucket)

    def sums(self) -> Iterable[TableSum]:
        """Yield the sum of its keys in parts, once it has all records."""
        for table in map(self._table, filter(None, self._buckets)):
            yield TableSum(len(table), sum(table.values()))

    def next_pass(self) -> "TablePass | None":
        """Return the pass for the keys that did not fit, if any."""
        return TablePass(self._terms, self._end) if self._end < _HASHES else None

    def _compact(self, bucket: "array[int]") -> None:
        """Free a quarter of a bucket, if need be by leaving the highest keys to the next pass."""
        table = self._table(bucket)
        keys = sorted(table)
        room = 3 * (self._bucket_max // 2) // 4
        if len(keys) > room:
            self._end = keys[room]
        del bucket[:]
        for key in keys[:room]:
            bucket.extend((key, table[key]))

    def _table(self, bucket: "array[int]") -> dict[int, int]:
        last = dict(zip(bucket[::2], bucket[1::2], strict=True))
        return {key: entry for key, entry in last.items() if entry != _NO_VALUE and key < self._end}
