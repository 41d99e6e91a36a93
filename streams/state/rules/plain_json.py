"""Applies deltas to a plain JSON document, with paths as in RFC 6901. Pure."""

import re
from dataclasses import dataclass, field
from typing import Any, Final

from schemas.errors import ConflictError
from schemas.patching import Missing, pointer, segments
from streams.state.crdt.field_types import member_text, sorted_members
from streams.state.crdt.rules2_types import exact_sum, json_number

_INDEX: Final = re.compile(r"0|[1-9][0-9]{0,17}")
_TYPE_NAMES: Final = {dict: "an object", list: "an array", str: "a string", bool: "a boolean"}


@dataclass(slots=True)
class Editor:
    """Changes a document in place. Missing and null parents become objects.

    An array that is inserted into or discarded from has its new members only after `finish`.

    Attributes:
        arrays: The paths of the outermost arrays whose elements were written.
        removed: The paths of the objects' members that were removed, outside those arrays.
    """

    document: dict[str, Any]
    arrays: set[str] = field(default_factory=set)
    removed: set[str] = field(default_factory=set)
    # By the id of its array, since removing an element changes the paths of those behind it.
    _open_sets: dict[int, tuple[list[Any], set[str]]] = field(default_factory=dict)

    def apply(self, operation: str, path: str, value: Any) -> None:
        """Apply one delta, whose value is plain JSON.

        Raises:
            ConflictError: It does not fit the document, which may be changed in part.
        """
        names = segments(path)
        parent: Any = self.document
        array = None
        for depth, name in enumerate(names, start=1):
            key: Any = name
            if isinstance(parent, list):
                self._close(parent)
                array = array or pointer(names[: depth - 1])
                self.arrays.add(array)
                key = _index(parent, path, name, may_append=operation != "remove")
            current = parent.get(key, Missing.ABSENT) if isinstance(key, str) else parent[key]
            if depth == len(names):
                break
            if not isinstance(current, dict | list):
                if operation == "remove":
                    return
                _require(current, (), path, f"{pointer(names[:depth])} is")
                current = parent[key] = {}
            parent = current
        if operation in ("insert", "discard"):
            _require(current, (list,), path, f"{operation} needs an array, but it holds")
            parent[key] = self._changed_set(current, operation, member_text(value))
        elif operation != "remove":
            parent[key] = _result(operation, path, current, value)
        elif current is not Missing.ABSENT:
            del parent[key]
            if array is None:
                self.removed.add(path)

    def finish(self) -> None:
        """Write the members of all sets into the document."""
        for array, _ in list(self._open_sets.values()):
            self._close(array)

    def _changed_set(self, current: Any, operation: str, member: str) -> list[Any]:
        array = current if isinstance(current, list) else []
        if id(array) not in self._open_sets:
            self._close_within(array)
            self._open_sets[id(array)] = (array, set(map(member_text, array)))
        _, texts = self._open_sets[id(array)]
        if operation == "insert":
            texts.add(member)
        else:
            texts.discard(member)
        return array

    def _close(self, array: list[Any]) -> None:
        if id(array) in self._open_sets:
            _, texts = self._open_sets.pop(id(array))
            array[:] = sorted_members(texts)

    def _close_within(self, value: Any) -> None:
        if id(value) in self._open_sets:
            self._close(value)
        elif self._open_sets and isinstance(value, (dict, list)):
            for child in value.values() if isinstance(value, dict) else value:
                self._close_within(child)


def _index(array: list[Any], path: str, name: str, *, may_append: bool) -> int:
    if name == "-" and may_append:
        array.append(None)
        return len(array) - 1
    if _INDEX.fullmatch(name) and int(name) < len(array):
        return int(name)
    raise ConflictError(
        f"path = {path!r:.200}: {name!r:.50} names no element of an array of {len(array)}; give an "
        f"index from 0{', or - to append' if may_append else ''}"
    )


def _result(operation: str, path: str, current: Any, value: Any) -> Any:
    if operation == "set":
        return value
    if operation == "concurrent":
        return [value]
    is_empty = current is None or current is Missing.ABSENT
    _require(current, (int, float), path, "add needs a number, but it holds")
    return json_number(exact_sum(0 if is_empty else current, value))


def _require(current: Any, types: tuple[type, ...], path: str, complaint: str) -> None:
    if current is not None and current is not Missing.ABSENT and type(current) not in types:
        kind = _TYPE_NAMES.get(type(current), "a number")
        raise ConflictError(f"path = {path!r:.200}: {complaint} {kind}; set or remove that first")
