"""Which branch of an Avro union a JSON value stands for.

A value is plain if it leads back to its branch, and else tagged: {"long": 5}. The choice looks
only at a value's top, so nested unions cost no trials.
"""

from collections.abc import Sequence
from typing import Any, Final

from schemas.datum_reader import NAMED, Conversion, Type
from streams.state.tables.formats.errors import MisfitError
from streams.state.tables.formats.scalars import Scalar, scalar_of

RECORDS: Final = ("record", "error")
CONTAINERS: Final = (*RECORDS, "array", "map")
_FIRST_CHOICES: Final = {str: ("string",), int: ("int", "long"), float: ("double",)}


def only_branch(branches: Sequence[Type]) -> int | None:
    """Return the index of a type that stands alone or beside one null, and needs no tag."""
    others = [index for index, branch in enumerate(branches) if branch["type"] != "null"]
    return others[0] if len(others) == 1 and len(branches) in (1, 2) else None


class Union:
    """The branches of a union, as definitions.

    Attributes:
        tags: Of each branch.
    """

    def __init__(self, branches: Sequence[Type]) -> None:
        self._kinds = [branch["type"] for branch in branches]
        self._by_tag: dict[str, int] = {}
        for index, branch in enumerate(branches):
            tag = branch["name"] if branch["type"] in NAMED else branch["type"]
            self._by_tag[f"{tag}#{index}" if tag in self._by_tag else tag] = index
        self.tags = [*self._by_tag]
        self._records = {
            index: {field["name"] for field in branch["fields"]}
            for index, branch in enumerate(branches)
            if branch["type"] in RECORDS
        }
        scalars = [
            (index, scalar_of(branch))
            for index, branch in enumerate(branches)
            if branch["type"] not in CONTAINERS
        ]
        self._scalars = {kind: self._ordered(scalars, kind) for kind in _FIRST_CHOICES}

    def to_json(self, index: int) -> Conversion:
        """Return the function that tags a branch's values where they need it."""

        def tagged(value: Any) -> Any:
            is_plain = not self._is_tagged(value) and self._plain_choice(value) == index
            return value if is_plain else {self.tags[index]: value}

        return tagged

    def choose(self, value: Any) -> tuple[int, Any]:
        """Return the index of a value's branch, and the value without a tag; or `MisfitError`."""
        if self._is_tagged(value):
            ((tag, inner),) = value.items()
            return self._by_tag[tag], inner
        index = self._plain_choice(value)
        if index is None:
            raise MisfitError("fits no branch of its union")
        return index, value

    def _ordered(self, scalars: list[tuple[int, Scalar]], kind: type) -> list[tuple[int, Scalar]]:
        def rank(candidate: tuple[int, Scalar]) -> tuple[bool, bool, bool]:
            index, scalar = candidate
            is_first = self._kinds[index] in _FIRST_CHOICES[kind]
            return bool(scalar.meaning), not is_first, self._kinds[index] != "float"

        return sorted(scalars, key=rank)

    def _is_tagged(self, value: Any) -> bool:
        return type(value) is dict and len(value) == 1 and next(iter(value)) in self._by_tag

    def _plain_choice(self, value: Any) -> int | None:
        if type(value) is list:
            return self._first("array")
        if type(value) is dict:
            return self._object_choice(value)
        for index, scalar in self._scalars.get(type(value), self._scalars[float]):
            try:
                scalar.from_json(value)
            except MisfitError:
                continue
            return index
        return None

    def _object_choice(self, value: dict[str, Any]) -> int | None:
        wider = [index for index, names in self._records.items() if value.keys() <= names]
        closest = min(wider, key=lambda index: len(self._records[index]), default=None)
        if closest is not None and len(self._records[closest]) == len(value):
            return closest
        if "map" in self._kinds:
            return self._first("map")
        return next(iter(self._records), None) if closest is None else closest

    def _first(self, kind: str) -> int | None:
        return self._kinds.index(kind) if kind in self._kinds else None
