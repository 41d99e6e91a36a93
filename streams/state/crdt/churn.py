"""Spares reads the removed fields of an entity, which are kept for two weeks. Pure."""

import bisect

from streams.state.crdt.field_types import Field, FieldKey


def is_written(key: FieldKey, field: Field) -> bool:
    """Tell whether every read needs a field. A removal is looked up by the member that it hides."""
    if not field.is_removed:
        return True
    path = key[0]  # a stray "~" gives a path a second spelling, which no look-up would find
    return path.count("~") != path.count("~0") + path.count("~1")


def version_text(key: FieldKey, field: Field) -> str | None:
    """Return a field's version, unless the fingerprint covers all that it means for readers."""
    if field.is_removed or field.merge_rules == 1:
        return ascii((key, tuple(field.version)))
    return None


class ChurnSummary:
    """What reads need to know of fields that are mostly removals.

    Attributes:
        stale: The keys that were written or dropped since they were taken in.
        written: The keys for which `is_written` holds.
        removals_hash: What the other fields add to the fingerprint.
        version_texts: Each `version_text`, in the order of the keys.
    """

    def __init__(self, stale: set[FieldKey]) -> None:
        self.stale = stale
        self.written: set[FieldKey] = set()
        self.removals_hash = 0
        self.version_texts: list[str] = []
        self._version_keys: list[FieldKey] = []
        self._removal_hashes: dict[FieldKey, int] = {}

    def forget(self, key: FieldKey) -> None:
        """Take a field out, if it is in."""
        self.written.discard(key)
        self.removals_hash -= self._removal_hashes.pop(key, 0)
        index = bisect.bisect_left(self._version_keys, key)
        if self._version_keys[index : index + 1] == [key]:
            del self._version_keys[index]
            del self.version_texts[index]

    def add(self, key: FieldKey, field: Field, field_hash: int) -> None:
        """Take in a field that is not in yet."""
        if is_written(key, field):
            self.written.add(key)
        elif field_hash:
            self._removal_hashes[key] = field_hash
            self.removals_hash += field_hash
        if text := version_text(key, field):
            index = bisect.bisect_left(self._version_keys, key)
            self._version_keys.insert(index, key)
            self.version_texts.insert(index, text)
