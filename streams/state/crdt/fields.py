"""The fields of one entity, with look-ups by path. Pure."""

from collections.abc import Iterable, Iterator
from typing import Final, NoReturn, TypeVar

from streams.state.crdt.field_types import Field, FieldKey, shared

RETIRED: Final = "retired"
"""The type of a marker that hides the older fields of merge rules 1 at its path."""
LIFETIME: Final = ("", "lifetime")
TYPE_NAMES: Final = (
    *("register", "counter", "set", "concurrent"),
    *("value", "sum", "members", "siblings", "base", "excluded", "lifetime", RETIRED),
)
_SCANNED_MAX: Final = 16  # more fields get an index

FieldT = TypeVar("FieldT", bound=Field)


def parents_of(path: str) -> Iterator[str]:
    """Yield the JSON Pointers that contain a path, from the nearest to the root."""
    while path:
        path = path.rpartition("/")[0]
        yield path


def is_within(path: str, parent: str) -> bool:
    """Tell whether a JSON Pointer is another one, or leads through it."""
    return path.startswith(parent) and path[len(parent) : len(parent) + 1] in ("", "/")


class Fields(dict[FieldKey, Field]):
    """Fields by path and type. Add them with `ensure`, or call `invalidate` afterwards.

    Attributes:
        may_have_garbage: Collection has to look at them.
        is_expired: By this region's clock; neither stored nor replicated.
    """

    __slots__ = ("_parents", "is_expired", "may_have_garbage")

    def __init__(self) -> None:
        self._parents: set[str] | None = None  # of all fields, and of some that are gone
        self.may_have_garbage = False
        self.is_expired = False

    def ensure(self, path: str, kind: type[FieldT]) -> FieldT:
        """Return a field, created empty if it is new."""
        field = self.get((path, kind.name))
        if field is None:
            field = self[shared((path, kind.name))] = kind()
            if self._parents is not None:
                self._parents.update(parents_of(path))
        return field  # type: ignore[return-value] # the key names the type

    def fork(self, paths: Iterable[str]) -> "Fields":
        """Return a copy that shares all fields but those at and below some paths."""
        twin = Fields()
        twin.update(self)
        twin.update({key: self[key].copy() for path in set(paths) for key in self.within(path)})
        twin._parents = self._parents
        return twin

    def invalidate(self) -> None:
        """Forget what was derived from the fields."""
        self._parents = None
        self.may_have_garbage = any(field.merge_rules > 1 for field in self.values())

    def within(self, path: str, but: str = "") -> list[FieldKey]:
        """Return the keys at a path and below it, `but` that of one type at the path itself."""
        candidates: Iterable[FieldKey] = self
        if len(self) > _SCANNED_MAX:
            if self._parents is None:
                self._parents = {parent for key in self for parent in parents_of(key[0])}
            if path not in self._parents:
                candidates = self.at([path])
        keys = []
        for key in candidates:
            if key[1] != but if key[0] == path else path in key[0] and is_within(key[0], path):
                keys.append(key)  # noqa: PERF401 - a comprehension doubles the time for few fields
        return keys

    def overlapping(self, paths: Iterable[str]) -> set[FieldKey]:
        """Return the keys at, below and above some paths."""
        keys: set[FieldKey] = set()
        for path in paths:
            keys.update(self.within(path))
            if len(self) > _SCANNED_MAX:
                keys.update(self.at(parents_of(path)))
            else:
                keys.update(key for key in self if is_within(path, key[0]))
        return keys

    def is_retired(self, key: FieldKey) -> bool:
        """Tell whether a write under merge rules 2 has replaced a field of rules 1."""
        marker = self.get((key[0], RETIRED))
        if marker is None or self[key].merge_rules > 1:
            return False
        return self[key].version.stamp <= marker.version.stamp

    def hash_of(self, key: FieldKey) -> int:
        """Return what a field adds to the fingerprint: nothing, if it can be collected."""
        field = self[key]
        return 0 if field.merge_rules == 1 and self.is_retired(key) else field.hash

    def at(self, paths: Iterable[str]) -> list[FieldKey]:
        """Return the keys at exactly these paths."""
        return [(path, name) for path in paths for name in TYPE_NAMES if (path, name) in self]


class _NoFields(Fields):
    __slots__ = ()

    def __setitem__(self, key: FieldKey, field: Field) -> NoReturn:
        raise TypeError("these fields are shared: write to Entity.own_fields()")


NO_FIELDS: Final[Fields] = _NoFields()
"""Those of all entities that have only a document."""
