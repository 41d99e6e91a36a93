"""Which entities a query or a watch is about. Pure."""

import json
import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Self

from connectors.ciphertext.jwe import START
from schemas.changes import check_path, dump_value
from schemas.errors import InvalidChangeError
from schemas.patching import Missing, pointer, segments
from streams.state.crdt.field_types import member_text

WHERE_MAX: Final = 16
_ARRAY_INDEX: Final = re.compile(r"0|[1-9][0-9]{0,9}")


class Equality(NamedTuple):
    """A JSON Pointer, and the value that it must lead to."""

    path: str
    value: Any

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read `/path=value`, whose value is JSON or else text; raises `InvalidChangeError`."""
        path, equals, written = text.partition("=")
        if not equals or not path.startswith("/"):
            raise InvalidChangeError("where", text, "write a JSON Pointer and a value: /host=h3")
        if path.endswith(("!", "<", ">")):
            raise InvalidChangeError("where", text, "only equality is supported: /host=h3")
        if written.startswith("="):
            raise InvalidChangeError("where", text, 'write one =, or quote the value: /op="=4"')
        check_path(path)
        try:
            value = json.loads(written)
            dump_value("where", value)
        except (ValueError, RecursionError, InvalidChangeError):
            value = written
        return cls(pointer(segments(path)), value)


class Filter(NamedTuple):
    """All of its parts must hold. An empty `entity_type` selects the entities without a type."""

    prefix: str = ""
    entity_type: str | None = None
    where: tuple[Equality, ...] = ()

    @classmethod
    def parse(cls, prefix: str, entity_type: str | None, where: Sequence[str]) -> Self:
        """Read a request's parameters; raises `InvalidChangeError`."""
        if len(where) > WHERE_MAX:
            raise InvalidChangeError("where", where[WHERE_MAX], f"give at most {WHERE_MAX}")
        return cls(prefix, entity_type, tuple(map(Equality.parse, where)))

    @property
    def is_by_id(self) -> bool:
        """Whether no write can make an entity stop matching."""
        return self.entity_type is None and not self.where

    @property
    def identity(self) -> str:
        """Equal for equal filters. Released positions of watches hold the hash of a bare prefix."""
        where = sorted(set(map(member_text, self.where)))
        return self.prefix if self.is_by_id else json.dumps([self.prefix, self.entity_type, where])

    def selects(self, entity_id: str, entity_type: str) -> bool:
        """Tell whether an entity has the prefix and the type."""
        return entity_id.startswith(self.prefix) and self.entity_type in (None, entity_type)

    def matches(self, document: Any) -> bool:
        """Tell whether a document has all the values."""
        return all(_is_equal(resolve(document, path), value) for path, value in self.where)

    def rules_out(self, text: str) -> bool:
        """Tell without parsing that a document's text does not match; False if it may."""
        for _, value in self.where:
            if isinstance(value, str) and f'"{value}"' not in text:
                return "\\" not in text and START not in text  # these could hide it
        return False


def resolve(document: Any, path: str) -> Any:
    """Return what a JSON Pointer names, also within arrays, or `Missing.ABSENT`."""
    value = document
    for name in segments(path):
        if isinstance(value, dict) and name in value:
            value = value[name]
        elif isinstance(value, list) and _ARRAY_INDEX.fullmatch(name) and int(name) < len(value):
            value = value[int(name)]
        else:
            return Missing.ABSENT
    return value


def _is_equal(actual: Any, wanted: Any) -> bool:
    """Compare as JSON: Python alone takes `true` for 1."""
    if actual != wanted:
        return False
    if isinstance(wanted, dict):
        return all(_is_equal(actual[name], member) for name, member in wanted.items())
    if isinstance(wanted, list):
        return all(map(_is_equal, actual, wanted))
    return isinstance(actual, bool) == isinstance(wanted, bool)
