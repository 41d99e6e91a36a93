"""Which bytes of a record count when two regions compare their logs. Pure.

All of them count, unless a rule translates schema ids. An id is a zero byte and four more, and so
is the beginning of many numbers. Only the registries can tell the two apart.
"""

import hashlib
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

from connectors.log import LogRecord
from streams.mirror.inspection.alignment import Digest
from streams.mirror.registry.schema_ids import header_without_id, leading_id, without_id

_SOME_ID: Final = b"\0\xff\xff\xff\xff"  # no registry gives a negative id


class Ignored(StrEnum):
    """The schema ids that do not count."""

    NONE = "none"
    REGISTERED = "registered"  # those of the topic's subjects, in either region
    POSSIBLE = "possible"  # all that looks like one, because a registry cannot be asked


class Hashing(NamedTuple):
    """A way to hash records. Hashes can be compared only if they were made in the same way."""

    ignored: Ignored
    key_ids: frozenset[int] = frozenset()
    value_ids: frozenset[int] = frozenset()

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "Hashing":
        """Read `to_json`."""
        ignored = Ignored(fields["ignored"])
        return cls(ignored, frozenset(fields["key_ids"]), frozenset(fields["value_ids"]))

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        return {
            "ignored": self.ignored,
            "key_ids": sorted(self.key_ids),
            "value_ids": sorted(self.value_ids),
        }

    @property
    def is_exact(self) -> bool:
        """Whether it ignores nothing but schema ids."""
        return self.ignored in (Ignored.NONE, Ignored.REGISTERED)

    def key(self, data: bytes) -> bytes:
        """Return what counts of a key."""
        return self._counted(data, self.key_ids)

    def value(self, data: bytes) -> bytes:
        """Return what counts of a value."""
        return self._counted(data, self.value_ids)

    def content(self, record: LogRecord) -> bytes:
        """Return what counts of a record: its timestamp, key, value and headers."""
        parts = [
            b"%d %d" % (record.record_time_ms, len(record.headers)),
            b"-" if record.key is None else b"+" + self.key(record.key),
            b"-" if record.value is None else b"+" + self.value(record.value),
        ]
        for name, value in record.headers:
            data = value or b""
            if self.ignored is not Ignored.NONE:
                data = header_without_id(name, data)
            parts += name.encode(), data
        return b"".join(b"%d:%b" % (len(part), part) for part in parts)

    def digest(self, record: LogRecord) -> Digest:
        """Hash one record."""
        key = record.key or b""
        # An equal key excuses a missing record as compacted, which must not rest on a guess.
        if self.ignored is not Ignored.POSSIBLE:
            key = self.key(key)
        return Digest(record.offset, short_hash(self.content(record)).hex(), short_hash(key).hex())

    def _counted(self, data: bytes, ids: Collection[int]) -> bytes:
        if self.ignored is Ignored.NONE:
            return data
        if self.ignored is Ignored.POSSIBLE:
            return without_id(data)
        return _SOME_ID + without_id(data) if leading_id(data) in ids else data


WHOLE: Final = Hashing(Ignored.NONE)
WITHOUT_POSSIBLE_IDS: Final = Hashing(Ignored.POSSIBLE)


def short_hash(data: bytes) -> bytes:
    """Return eight bytes that are the same in every process and release."""
    return hashlib.blake2b(data, digest_size=8).digest()
