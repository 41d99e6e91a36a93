"""What one partition of a table's output holds, without its values. Pure."""

from collections.abc import Iterable
from typing import Final, NamedTuple

import xxhash

from connectors.log import LogRecord, NewRecord
from streams.state.merged.output import Delete
from streams.state.merged.records import VERSION_HEADER, version_of
from streams.state.tables.rows import row_header

_HASH_BYTES: Final = 8


class Written(NamedTuple):
    """A row's key and value, as the output's consumers get them."""

    key: bytes
    value: bytes


class PublishedRows:
    """The last record of each row; see `Contents`.

    A row's key changes with its schema's id, and compaction would keep both. So the former key gets
    a tombstone, just before the new one is written.
    """

    def __init__(self, start_offset: int = 0) -> None:
        self.highest_version = 0
        self.next_offset = start_offset
        self.has_foreign_records = False
        self.last_delete: Delete | None = None
        self._rows: dict[str, bytes] = {}  # the value's hash, then the key
        self._doubtful_keys: dict[str, set[bytes]] = {}  # to be written whatever they hold

    @property
    def row_count(self) -> int:
        """The rows that consumers have."""
        return len(self._rows)

    def entity_ids(self) -> Iterable[str]:
        """Return those that have a key with a value, or may have."""
        return [*self._rows, *self._doubtful_keys]

    def add(self, entity_id: str, record: LogRecord) -> None:
        """Take the next record of the partition."""
        version, key = version_of(record.headers), record.key or b""
        self.next_offset = record.offset + 1
        self.highest_version = max(self.highest_version, version or 0)
        self.has_foreign_records |= version is None
        former_key = self._key_of(entity_id)
        self._doubtful_keys.get(entity_id, set()).discard(key)
        if record.value is not None:
            if former_key not in (None, key):
                self.doubt(entity_id, former_key or b"")
            self._rows[entity_id] = _entry(Written(key, record.value))
        elif former_key == key:
            del self._rows[entity_id]
            self.last_delete = Delete(key, record.record_time_ms / 1_000)

    def doubt(self, entity_id: str, key: bytes) -> None:
        """Have a key written with the entity's next records."""
        self._doubtful_keys.setdefault(entity_id, set()).add(key)

    def records(self, entity_id: str, row: Written | None, version: int) -> list[NewRecord]:
        """Return the records after which an entity has this row, and no other."""
        doubtful_keys = self._doubtful_keys.get(entity_id, ())
        if not doubtful_keys and self._rows.get(entity_id) == (row and _entry(row)):
            return []
        former_keys = {self._key_of(entity_id), *doubtful_keys} - {None, row and row.key}
        contents: list[tuple[bytes | None, bytes | None]] = [(key, None) for key in former_keys]
        version_header = (VERSION_HEADER, b"%d" % version)
        return [
            NewRecord(key, value, (version_header, row_header(entity_id, value)))
            for key, value in ([*contents, row] if row else contents)
        ]

    def note_taken(self, entity_id: str, last: NewRecord) -> None:
        """Note that the result of `records` is written, of which this is the last."""
        self._doubtful_keys.pop(entity_id, None)
        if last.value is None:
            self._rows.pop(entity_id, None)
        else:
            self._rows[entity_id] = _entry(Written(last.key or b"", last.value))

    def _key_of(self, entity_id: str) -> bytes | None:
        entry = self._rows.get(entity_id)
        return None if entry is None else entry[_HASH_BYTES:]


def _entry(row: Written) -> bytes:
    return xxhash.xxh3_64_digest(row.value) + row.key
