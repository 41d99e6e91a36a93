"""Other regions' amendments that a partition has only as previews. Pure.

A recovery does not replay the previews before its manifest, so they are stored with it: the key is
``preview/ORIGIN/CHANGE'S OFFSET/AMENDMENT'S OFFSET``, and the value the `Amendment`. The headers
have its `Undo`.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from connectors.log import Headers, NewRecord

PREVIEW_PREFIX: Final = b"preview/"
_KEY: Final = re.compile(PREVIEW_PREFIX + rb"(.+)/(\d+)/(\d+)")


class PreviewKey(NamedTuple):
    """Names a preview."""

    origin: str
    change_offset: int
    offset: int

    def encode(self) -> bytes:
        """Return the record's key."""
        return PREVIEW_PREFIX + "/".join(map(str, self)).encode()

    @classmethod
    def decode(cls, key: bytes) -> "PreviewKey | None":
        """Read a record's key; None if it is of another kind."""
        parts = _KEY.fullmatch(key)
        return cls(parts[1].decode(), int(parts[2]), int(parts[3])) if parts else None


class StoredPreviews:
    """Keeps the topic equal to what the partition needs.

    Attributes:
        needed: Returns the encoder of the record of each preview that is needed now.
    """

    def __init__(self) -> None:
        self.needed: Callable[[], Mapping[PreviewKey, Callable[[], NewRecord]]] = dict
        self._keys: set[bytes] = set()
        self._loaded: dict[PreviewKey, NewRecord] = {}

    def feed(self, key: bytes, value: bytes | None, headers: Headers) -> None:
        """Take a record of the topic."""
        if name := PreviewKey.decode(key):
            self.note_stored([NewRecord(key, value)])
            if value is None:
                self._loaded.pop(name, None)
            else:
                self._loaded[name] = NewRecord(key, value, headers)

    def forget(self, origins: Iterable[str]) -> None:
        """Do not load those of logs that were replaced."""
        replaced = set(origins)
        self._loaded = {key: v for key, v in self._loaded.items() if key.origin not in replaced}

    def take_loaded(self) -> list[tuple[PreviewKey, NewRecord]]:
        """Return what the topic had, each origin's in order."""
        loaded = sorted(self._loaded.items(), key=lambda item: item[0].offset)
        self._loaded = {}
        return loaded

    def changes(self, *, with_deletes: bool) -> list[NewRecord]:
        """Return the records to write next."""
        needed = {key.encode(): encode for key, encode in self.needed().items()}
        records = [needed[key]() for key in sorted(needed.keys() - self._keys)]
        if with_deletes:
            records += [NewRecord(key, None) for key in sorted(self._keys - needed.keys())]
        return records

    def note_stored(self, records: Iterable[NewRecord]) -> None:
        """Note that `changes` are durable."""
        for record in records:
            if record.value is None:
                self._keys.discard(record.key or b"")
            else:
                self._keys.add(record.key or b"")
