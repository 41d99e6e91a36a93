"""Reads the part of an entity that a change touches, at a cost that the rest hardly adds to."""

from collections.abc import Callable, Collection
from typing import Any, Protocol

from connectors.ciphertext.encrypted_parts import token_of
from connectors.ciphertext.jwe import START
from schemas.errors import ConflictError
from schemas.patching import Missing, has_index, pointer, segments, value_at
from streams.state.crdt.documents import compact_text
from streams.state.crdt.field_types import Field, Register
from streams.state.crdt.reading import lay_fields
from streams.state.crdt.rules2_types import Base
from streams.state.rules.narrowing import LARGE_CHARS, Selection, SharedValue, shared_value
from streams.state.rules.scopes import Scope, View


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
        self.widened: set[str] = set()
        self.entity_id = entity_id
        self.cipher = cipher
        self._opened: dict[str, SharedValue] = {}  # by JSON text or ciphertext

    def decrypt(self, value: Any) -> Any:
        """Return a value in clear text, if possible."""
        if not token_of(value):
            return value
        opened = value if self.cipher is None else self.cipher.open_value(self.entity_id, value)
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

    def read(self, view: View, scope: Scope) -> dict[str, Any]:
        """Return a document that is exact in a scope, and in any array that its paths lead into."""
        document = self.read_narrowly(view, scope)
        blocked = [path for path in scope.paths if value_at(document, path) is Missing.BLOCKED]
        if not blocked:
            return document
        extents = {extent(document, path) for path in blocked}
        self.widened |= extents
        return self.read_narrowly(view, scope.widened(extents))

    def read_narrowly(self, view: View, scope: Scope) -> dict[str, Any]:
        """Return a document as if the entity had no fields beside those of a scope."""
        part = view(scope)
        selection = Selection.of(scope)
        document: dict[str, Any] = {}
        if part.document is not None:
            whole = self._open(part.document, shared_value)
            if isinstance(whole.value, dict):
                document = whole.narrowed(selection)
        items = [(key, self._narrowed(one, selection.at(key[0]))) for key, one in part.shown()]
        lay_fields(document, items, decrypt=self.decrypt)
        return document

    def _open(self, text: str, parse: Callable[[str], SharedValue]) -> SharedValue:
        """Parse and decrypt once for each change. Clear text is kept no longer than that."""
        if text not in self._opened:
            parsed = parse(text)
            opened = self.decrypt(parsed.value)
            self._opened[text] = parsed if opened is parsed.value else SharedValue(opened)
        return self._opened[text]

    def _narrowed(self, field: Field, selection: Selection | None) -> Field:
        """Return a field without what is not selected of its value, if that may be much."""
        if selection is None:
            return field
        if isinstance(field, Base) and field.slots:
            key, slot = max(field.slots.items(), key=lambda item: item[1].value)
            stamp, text = slot.value
            text = compact_text(shared_value(text).narrowed(selection))
            return field.with_slots({key: slot._replace(value=(stamp, text))})
        if isinstance(field, Register) and (large := self._large_value(field)):
            field = field.copy()
            field.value = {"json": compact_text(large.narrowed(selection))}
        return field

    def _large_value(self, field: Register) -> SharedValue | None:
        match field.value:
            case {"json": str(text)} if len(text) > LARGE_CHARS:
                return self._open(text, shared_value)
            case str(text) if len(text) > LARGE_CHARS and text.startswith(START):
                return self._open(text, SharedValue)
        return None


def extent(document: dict[str, Any], path: str) -> str:
    """Return the part of a path up to the first value that is no object."""
    names, value = segments(path), document
    for depth, name in enumerate(names, start=1):
        if not isinstance(value := value.get(name), dict):  # type: ignore[assignment] # checked
            return pointer(names[:depth])
    return path
