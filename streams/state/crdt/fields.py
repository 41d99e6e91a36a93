"""The fields of one entity, with look-ups by path. Pure."""

from collections.abc import Callable, Collection, Iterable
from typing import Final, NoReturn, TypeVar

from streams.state.crdt.churn import ChurnSummary, is_written, version_text
from streams.state.crdt.field_types import Field, FieldKey, Register, shared
from streams.state.crdt.paths import PathIndex, is_within, with_parents

RETIRED: Final = "retired"
"""The type of a marker that hides the older fields of merge rules 1 at its path."""
LIFETIME: Final = ("", "lifetime")
TYPE_NAMES: Final = (
    *("register", "counter", "set", "concurrent"),
    *("value", "sum", "members", "siblings", "base", "excluded", "lifetime", RETIRED),
)
_SCANNED_MAX: Final = 16  # more fields get an index
_UNSUMMARISED_MAX: Final = 64

FieldT = TypeVar("FieldT", bound=Field)


class Fields(dict[FieldKey, Field]):
    """Fields by path and type. Write through `ensure` and `remove`, or call `invalidate` then.

    Attributes:
        may_have_garbage: Collection has to look at them.
        is_expired: By this region's clock; neither stored nor replicated.
    """

    __slots__ = ("_candidates", "_churn", "_index", "is_expired", "may_have_garbage")

    def __init__(self) -> None:
        self._index: PathIndex[FieldKey] | None = None
        self._churn: ChurnSummary | None = None
        self._candidates: list[FieldKey] | None = None  # that `has_any` has not ruled out
        self.may_have_garbage = False
        self.is_expired = False

    def ensure(self, path: str, kind: type[FieldT]) -> FieldT:
        """Return a field to write to, created empty if it is new."""
        key = (path, kind.name)
        field = self.get(key)
        if field is None:
            key = shared(key)
            field = self[key] = kind()
            if self._index is not None:
                self._index.add(path, key)
        if self._churn is not None:
            self._note_stale(self._churn, key)
        return field  # type: ignore[return-value] # the key names the type

    def remove(self, key: FieldKey) -> Field:
        """Drop a field, and return it."""
        if self._index is not None:
            self._index.remove(key[0], key)
        if self._churn is not None:
            self._note_stale(self._churn, key)
        return self.pop(key)

    def fork(self) -> "Fields":
        """Return a copy that shares the fields themselves; `unshare` them before a write."""
        twin = Fields()
        twin.update(self)
        if len(self) > _SCANNED_MAX:
            twin._index = self._indexed().copy()
        return twin

    def unshare(self, keys: Iterable[FieldKey], original: "Fields") -> None:
        """Replace fields with copies, if they still are those of the original."""
        for key in keys:
            if self[key] is original.get(key):
                self[key] = self[key].copy()

    def invalidate(self) -> None:
        """Forget what was derived from the fields."""
        self._index = None
        self._churn = None
        self.may_have_garbage = any(field.merge_rules > 1 for field in self.values())

    def within(self, path: str, but: str = "") -> list[FieldKey]:
        """Return the keys at a path and below it, `but` that of one type at the path itself."""
        candidates: Iterable[FieldKey] = self
        if path and len(self) > _SCANNED_MAX:
            candidates = [*self.at([path]), *self._indexed().below(path)]
        keys = []
        for key in candidates:
            if key[1] != but if key[0] == path else path in key[0] and is_within(key[0], path):
                keys.append(key)  # noqa: PERF401 - a comprehension doubles the time for few fields
        return keys

    def overlapping(self, paths: Iterable[str]) -> set[FieldKey]:
        """Return the keys at, below and above some paths."""
        distinct = set(paths)
        if not self or "" in distinct:
            return set(self)
        below = self._indexed().below if len(self) > _SCANNED_MAX else self.within
        return set(self.at(with_parents(distinct))).union(*map(below, distinct))

    def has_any(self, is_wanted: Callable[[FieldKey], bool]) -> bool:
        """Tell whether some key is wanted. A long search goes on where the last one has ended."""
        if len(self) <= _SCANNED_MAX:
            return any(map(is_wanted, self))
        if self._has_candidate(is_wanted):
            return True
        self._candidates = list(self)
        return self._has_candidate(is_wanted)

    def written(self) -> Collection[FieldKey] | None:
        """Return the keys for which `is_written` holds, if most others are removals; else None."""
        churn = self._summary()
        return None if churn is None else churn.written

    def total_hash(self) -> int:
        """Return what all fields add to the fingerprint."""
        if self._churn is None or (churn := self._summary()) is None:
            return sum(map(self.hash_of, self))
        return churn.removals_hash + sum(map(self.hash_of, churn.written))

    def version_texts(self) -> Iterable[str]:
        """Return each `version_text`, in the order of the keys."""
        if churn := self._summary():
            return churn.version_texts
        return filter(None, (version_text(key, self[key]) for key in sorted(self)))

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

    def _indexed(self) -> PathIndex[FieldKey]:
        if self._index is None:
            self._index = PathIndex()
            for key in self:
                self._index.add(key[0], key)
        return self._index

    def _has_candidate(self, is_wanted: Callable[[FieldKey], bool]) -> bool:
        keys = self._candidates
        while keys and not (keys[-1] in self and is_wanted(keys[-1])):
            keys.pop()
        return bool(keys)

    def _note_stale(self, churn: ChurnSummary, key: FieldKey) -> None:
        churn.stale.add(key)
        if key[1] == RETIRED:  # it decides whether that removal counts in the fingerprint
            churn.stale.add((key[0], Register.name))
        if len(churn.stale) > len(self):
            self._churn = None

    def _summary(self) -> ChurnSummary | None:
        if self._churn is None:
            if len(self) <= _UNSUMMARISED_MAX:
                return None
            if 2 * sum(map(is_written, self, self.values())) > len(self):
                return None
            self._churn = ChurnSummary(set(self))
        churn = self._churn
        for key in sorted(churn.stale):
            churn.forget(key)
            if key in self:
                churn.add(key, self[key], self.hash_of(key))
        churn.stale.clear()
        return churn


class _NoFields(Fields):
    __slots__ = ()

    def __setitem__(self, key: FieldKey, field: Field) -> NoReturn:
        raise TypeError("these fields are shared: write to Entity.own_fields()")


NO_FIELDS: Final[Fields] = _NoFields()
"""Those of all entities that have only a document."""
