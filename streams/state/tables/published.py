"""What one partition of a table's output holds, without its values. Pure."""

from collections.abc import Iterable
from typing import Final

import xxhash

from connectors.log import Headers, LogRecord, NewRecord
from streams.state.merged.output import Delete
from streams.state.merged.records import VERSION_HEADER, version_of
from streams.state.tables.rows import row_header

_HASH_BYTES: Final = 8
_HASHES: Final = 1 << 8 * _HASH_BYTES


Written = tuple[bytes, bytes, Headers]
"""A row's key, value and all headers but its version, as the output's consumers get them."""


class PublishedRows:
    """The last record of each row; see `ReadContents`.

    A row's key changes with its schema's id, and compaction would keep both. So the former key gets
    a tombstone, just before the new one is written.
    """

    def __init__(self, start_offset: int = 0, version_format: bytes = b"%d") -> None:
        self.highest_version = 0
        self.next_offset = start_offset
        self.has_foreign_records = False
        self.last_delete: Delete | None = None
        self._version_format = version_format
        self._rows: dict[str, bytes] = {}  # the hash of value and headers, then the key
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
            self._rows[entity_id] = _entry(key, record.value, record.headers)
        elif former_key == key:
            del self._rows[entity_id]
            self.last_delete = Delete(key, record.record_time_ms / 1_000)

    def doubt(self, entity_id: str, key: bytes) -> None:
        """Have a key written with the entity's next records."""
        self._doubtful_keys.setdefault(entity_id, set()).add(key)

    def records(
        self,
        entity_id: str,
        row: Written | None,
        version: int,
        key_headers: Headers = (),
        time_ms: int | None = None,
    ) -> list[NewRecord]:
        """Return the records after which an entity has this row, and no other.

        A tombstone gets `key_headers`, without which a consumer could not read its key.
        The row gets `time_ms`.
        """
        entry, doubtful_keys = self._rows.get(entity_id), self._doubtful_keys.get(entity_id, ())
        key, value, row_headers = row or (None, None, ())
        if row and entry and not doubtful_keys and entry == _entry(*row):
            return []
        version_header = (VERSION_HEADER, self._version_format % version)
        former_key = entry and entry[_HASH_BYTES:]
        records = []
        if doubtful_keys or former_key not in (None, key):
            headers = (version_header, row_header(entity_id), *key_headers)
            former_keys = {former_key, *doubtful_keys} - {None, key}
            records = [NewRecord(former, None, headers) for former in former_keys]
        if row:
            records.append(NewRecord(key, value, (version_header, *row_headers), time_ms))
        return records

    def note_taken(self, entity_id: str, last: NewRecord) -> None:
        """Note that the result of `records` is written, of which this is the last."""
        self._doubtful_keys.pop(entity_id, None)
        if last.value is None:
            self._rows.pop(entity_id, None)
        else:
            self._rows[entity_id] = _entry(last.key or b"", last.value, last.headers)

    def _key_of(self, entity_id: str) -> bytes | None:
        entry = self._rows.get(entity_id)
        return None if entry is None else entry[_HASH_BYTES:]


def _entry(key: bytes, value: bytes, headers: Headers) -> bytes:
    digest = xxhash.xxh3_64_intdigest(value)
    for name, content in headers:
        if name != VERSION_HEADER:
            digest = hash((digest, name, content))  # it never leaves this process
    return (digest % _HASHES).to_bytes(_HASH_BYTES) + key
