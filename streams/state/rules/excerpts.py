"""Reads the part of an entity that a change touches, at a cost that the rest hardly adds to."""

import copy
import functools
from collections.abc import Collection
from typing import Any, Final, Protocol

from connectors.ciphertext.encrypted_parts import token_of
from schemas.errors import ConflictError
from schemas.patching import Missing, has_index, pointer, segments, value_at
from streams.state.crdt.documents import parse_document
from streams.state.crdt.entity import Entity
from streams.state.crdt.reading import lay_fields

_parse: Final = functools.lru_cache(maxsize=8)(parse_document)  # its results are never changed


class Cipher(Protocol):
    """The keys of a node."""

    def open_value(self, entity_id: str, value: Any) -> Any:
        """Decrypt a document or value; return it as it is if it is clear, or has no key here."""
        ...

    def encrypt_content(self, entity_id: str, content: dict[str, Any]) -> dict[str, Any]:
        """Encrypt the `deltas` of a change, if its key-space is to be encrypted."""
        ...


class Excerpts:
    """Reads for one change.

    Attributes:
        has_decrypted: Whatever is derived from the results has to be encrypted.
        is_opaque: The results contain ciphertext for which this node has no key.
        widened: The outer paths that had to be read too, since their fields affect the results.
    """

    def __init__(self, entity_id: str, cipher: Cipher | None) -> None:
        self.has_decrypted = False
        self.is_opaque = False
        self.widened: list[str] = []
        self._entity_id = entity_id
        self._cipher = cipher

    def decrypt(self, value: Any) -> Any:
        """Return a value in clear text, if possible."""
        if not token_of(value):
            return value
        opened = value if self._cipher is None else self._cipher.open_value(self._entity_id, value)
        self.is_opaque |= opened is value
        self.has_decrypted |= opened is not value
        return opened

    @staticmethod
    def refuse_indexes(paths: Collection[str]) -> None:
        """Raise `ConflictError` if a path could lead into an array that nobody here can see."""
        for path in filter(has_index, paths):
            raise ConflictError(
                f"path = {path!r:.200}: it may lead into an encrypted array, and the node has no "
                "key; write the whole array or object"
            )

    def read(self, entity: Entity, paths: Collection[str]) -> dict[str, Any]:
        """Return a document that is exact at these paths, and in any array that they lead into."""
        document = self.read_narrowly(entity, paths)
        blocked = [path for path in paths if value_at(document, path) is Missing.BLOCKED]
        if not blocked:
            return document
        self.widened += (extent(document, path) for path in blocked)
        return self.read_narrowly(entity, [*paths, *self.widened])

    def read_narrowly(self, entity: Entity, paths: Collection[str]) -> dict[str, Any]:
        """Return a document as if the entity had no fields beside these paths."""
        document: dict[str, Any] = {}
        if entity.document is not None:
            whole = self.decrypt(_parse(entity.document))
            for path in paths if isinstance(whole, dict) else ():
                _copy_path(whole, document, segments(path))
        if entity.fields:
            items = entity.shown(entity.fields.overlapping(paths))
            lay_fields(document, items, decrypt=self.decrypt)
        return document


def extent(document: dict[str, Any], path: str) -> str:
    """Return the part of a path up to the first value that is no object."""
    names, value = segments(path), document
    for depth, name in enumerate(names, start=1):
        if not isinstance(value := value.get(name), dict):  # type: ignore[assignment] # checked
            return pointer(names[:depth])
    return path


def _copy_path(source: dict[str, Any], target: dict[str, Any], names: tuple[str, ...]) -> None:
    for depth, name in enumerate(names, start=1):
        if name not in source:
            return
        if depth == len(names) or not isinstance(source[name], dict):
            target[name] = copy.deepcopy(source[name])
            return
        source, target = source[name], target.setdefault(name, {})
