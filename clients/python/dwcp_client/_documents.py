"""What a node makes of an entity's changes, when each of them has seen the earlier ones."""

import copy
import json
import re
from collections.abc import Iterable, Sequence
from fractions import Fraction
from typing import Any, Final, NamedTuple

from ._values import Document, DwcpError

Path = tuple[str, ...]

DOUBLE_OVERFLOW: Final = (1 << 1024) - (1 << 970)  # the least number that rounds to infinity
_ABSENT: Final[Any] = object()
_INTEGER_MAX: Final = 1 << 63  # a larger sum of fractions stays a float
_INDEX: Final = re.compile(r"0|[1-9][0-9]{0,17}")


class Delta(NamedTuple):
    """One operation on one field; of a set, on a list of members."""

    operation: str
    path: Path
    value: Any = None


class PlainEntity:
    """A JSON document, whose counters and sets outlast a put without them."""

    def __init__(self) -> None:
        self._document: Document | None = None
        self._is_deleted = False
        self._typed: set[Path] = set()

    @property
    def is_unknown(self) -> bool:
        """Whether it was never written."""
        return self._document is None and not self._is_deleted

    def read(self) -> Document | None:
        """Return a copy of what readers see."""
        return copy.deepcopy(self._document)

    def put(self, document: Document | None) -> None:
        """Write the document; None deletes it."""
        kept = sorted(path for path in self._typed if not _mentions(document, path))
        for path in kept:
            _lay(document, Delta("set", path, _value_at(self._document, path)))
        self._document, self._is_deleted, self._typed = document, document is None, {*kept}

    def patch(self, deltas: Sequence[Delta]) -> None:
        """Apply all deltas, or raise `DwcpError` and apply none."""
        if self._is_deleted:
            raise DwcpError("EntityDeleted", "it was deleted: put it before you patch it", 409)
        document = self.read() or {}
        typed_at = dict.fromkeys(self._typed, 0)  # the number of the last delta that did so
        replaced_at: dict[Path, int] = {}
        for number, delta in enumerate(_in_order(deltas), start=1):
            array = _array_on(document, delta.path)
            _edit(document, delta)
            if array or delta.operation in ("set", "remove", "concurrent"):
                replaced_at[array or delta.path] = number
            if not array and delta.operation not in ("set", "remove"):
                typed_at[delta.path] = number
        self._document = document
        self._typed = {
            path
            for path, number in typed_at.items()
            if all(replaced_at.get(outer, 0) <= number for outer in _with_parents(path))
        }


def pointer(path: Path) -> str:
    """Return the JSON Pointer of a path."""
    return "".join("/" + name.replace("~", "~0").replace("/", "~1") for name in path)


def has_value(document: Any, path: Path, wanted: Any) -> bool:
    """Tell whether a field exists and equals a value, as a query compares them."""
    for name in path:
        if isinstance(document, list):
            document = {str(index): element for index, element in enumerate(document)}
        if not isinstance(document, dict) or name not in document:
            return False
        document = document[name]
    return bool(_comparable(document) == _comparable(wanted))


def _comparable(value: Any) -> Any:
    """Keep true apart from 1, which Python takes for equal."""
    if isinstance(value, dict):
        return {name: _comparable(member) for name, member in value.items()}
    if isinstance(value, list):
        return list(map(_comparable, value))
    return (value,) if isinstance(value, bool) else value


def _conflict(path: Path, complaint: str) -> DwcpError:
    return DwcpError("Conflict", f"path = {pointer(path)!r}: {complaint}", 409)


def _in_order(deltas: Sequence[Delta]) -> list[Delta]:
    """As given, but a path before the paths inside it."""
    paths = {delta.path for delta in deltas}
    return sorted(deltas, key=lambda d: sum(d.path[:n] in paths for n in range(len(d.path))))


def _with_parents(path: Path) -> list[Path]:
    return [path[:depth] for depth in range(1, len(path) + 1)]


def _is_number(value: Any) -> bool:
    return type(value) in (int, float)


def _value_at(value: Any, path: Path) -> Any:
    """Follow objects only; None if anything but null is in the way."""
    for name in path:
        if not isinstance(value, dict):
            return _ABSENT if value is None or value is _ABSENT else None
        value = value.get(name, _ABSENT)
    return value


def _mentions(document: Any, path: Path) -> bool:
    """Tell whether a put has a value at a path, or one that leaves no room for it."""
    for name in path:
        if not isinstance(document, dict):
            return True
        if name not in document:
            return False
        document = document[name]
    return True


def _array_on(document: Document, path: Path) -> Path:
    """Return the outermost array that a path leads into; empty if there is none."""
    outer = (path[:depth] for depth in range(1, len(path)))
    return next((one for one in outer if isinstance(_value_at(document, one), list)), ())


def _lay(parent: Any, delta: Delta) -> None:
    """Set or remove a member; an object replaces whatever else is in the way."""
    for name in delta.path[:-1]:
        if not isinstance(parent.get(name), dict):
            if delta.operation == "remove":
                return
            parent[name] = {}
        parent = parent[name]
    if delta.operation == "remove":
        parent.pop(delta.path[-1], None)
    else:
        parent[delta.path[-1]] = copy.deepcopy(delta.value)


def _edit(parent: Any, delta: Delta) -> None:
    """Apply a delta as to plain JSON; if it does not fit, the document may be changed in part."""
    is_removal = delta.operation == "remove"
    for depth, name in enumerate(delta.path, start=1):
        key: Any = _index(parent, name, delta) if isinstance(parent, list) else name
        current = parent[key] if isinstance(parent, list) else parent.get(key)
        if depth == len(delta.path):
            break
        if not isinstance(current, (dict, list)):
            if is_removal:
                return
            if current is not None:
                raise _conflict(delta.path, f"{pointer(delta.path[:depth])} is no object")
            current = parent[key] = {}
        parent = current
    if not is_removal:
        parent[key] = _new_value(current, delta)
    elif isinstance(parent, list) or key in parent:
        del parent[key]


def _index(array: list[Any], name: str, delta: Delta) -> int:
    if name == "-" and delta.operation != "remove":
        array.append(None)
        return len(array) - 1
    if not _INDEX.fullmatch(name) or int(name) >= len(array):
        raise _conflict(delta.path, f"{name!r} names no element of an array of {len(array)}")
    return int(name)


def _new_value(current: Any, delta: Delta) -> Any:
    operation, path, value = copy.deepcopy(delta)
    if operation in ("set", "concurrent"):
        return value if operation == "set" else [value]
    if operation == "add":
        if current is not None and not _is_number(current):
            raise _conflict(path, "add needs a number; set or remove what it holds first")
        total = Fraction(str(current or 0)) + Fraction(str(value))
        if abs(total) >= DOUBLE_OVERFLOW:
            return int(total)
        is_exact = abs(total) < _INTEGER_MAX or float not in (type(current), type(value))
        return int(total) if total.denominator == 1 and is_exact else float(total)
    if current is not None and not isinstance(current, list):
        raise _conflict(path, f"{operation} needs an array; set or remove what it holds first")
    return _changed_set(current or [], operation, value)


def _changed_set(members: Iterable[Any], operation: str, changed: Iterable[Any]) -> list[Any]:
    """Members are compared and ordered by their JSON text."""
    texts = set(map(_text, members))
    (texts.update if operation == "insert" else texts.difference_update)(map(_text, changed))
    return [json.loads(text) for text in sorted(texts)]


def _text(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=True)
