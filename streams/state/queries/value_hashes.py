"""The hashes under which an index files an entity. Pure.

They are right for each value that a reader sees. Where a reader sees none, they may be anything,
because a query compares its candidates. That lets most documents go unparsed.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

from connectors.ciphertext.encrypted_parts import token_of
from connectors.ciphertext.jwe import START
from schemas.patching import Missing, has_index, segments
from streams.state.crdt.documents import parse_document, parse_value
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import FieldKey, Merges, Register
from streams.state.crdt.reading import lay_fields
from streams.state.queries.filters import resolve

_SCALAR: Final = r'\s*:\s*("[^"]*"|[-+.\w]*)'  # empty for an object or array

Hashes = tuple[int | None, ...]
"""By path; None where the entity has no value."""


class ValueHashes:
    """Reads the values at some distinct JSON Pointers."""

    def __init__(self, paths: Sequence[str], merges: Merges) -> None:
        self._paths = paths
        self._merges = merges
        roots = [segments(path)[0] for path in paths]
        self._roots = frozenset(roots)
        self._whole_members = {f"/{root}" for root in roots if roots.count(root) == 1} & {*paths}
        names = {path: segments(path)[-1] for path in paths}
        self._can_skim = not any(map(has_index, paths)) and all(
            name[:1].isalpha() and '"' not in name for name in names.values()
        )
        self._finders = [
            (path, re.compile(f'"{re.escape(name)}"{_SCALAR}').findall)
            for path, name in names.items()
        ]

    def of(self, entity: Entity) -> Hashes | None:
        """Return those of a visible entity; None if encryption hides a value."""
        keys = []
        if entity.fields:
            keys = [key for key in entity.fields if key[0] and segments(key[0])[0] in self._roots]
        return (self._can_skim and self._skimmed(entity, keys)) or self._parsed(entity, keys)

    def _skimmed(self, entity: Entity, keys: list[FieldKey]) -> Hashes | None:
        """Take each value from its patch, or from the only member of its name; None in doubt."""
        text, patched = entity.document, {}
        if text is None or "\\" in text or START in text:
            return None
        for key in keys:
            field, path = entity.fields[key], key[0]
            is_set = isinstance(field, Register) and not field.is_removed
            if not is_set or path in patched or path not in self._whole_members:
                return None
            if token_of(value := field.read()):
                return None
            patched[path] = value_hash(value)
        hashes: list[int | None] = []
        for path, find_all in self._finders:
            if path in patched or not (values := find_all(text)):
                hashes.append(patched.get(path))
            elif len(values) > 1 or not (value := values[0]):
                return None
            else:
                hashes.append(hash(value[1:-1] if value[0] == '"' else parse_value(value)))
        return tuple(hashes)

    def _parsed(self, entity: Entity, keys: list[FieldKey]) -> Hashes | None:
        document, items = parse_document(entity.document), entity.shown(keys)
        patches = (field.read() for _, field in items if isinstance(field, Register))
        if token_of(document) or any(map(token_of, patches)):
            return None
        if items:
            lay_fields(document, items, self._merges.get(entity.entity_type))
        values = [resolve(document, path) for path in self._paths]
        return tuple(
            [None if isinstance(value, Missing) else value_hash(value) for value in values]
        )


def value_hash(value: Any) -> int:
    """Return a hash that is equal for equal JSON values, within this process."""
    if isinstance(value, dict):
        return hash(frozenset((name, value_hash(member)) for name, member in value.items()))
    return hash(tuple(map(value_hash, value)) if isinstance(value, list) else value)
