"""Chooses the shapes in which a region publishes a table's rows. Pure.

A row keeps its own value's shape, as in a topic with several versions of a schema, unless this
region's consumers could not read that. It is then written in a shape of this region's input.
"""

import enum
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, Self

from streams.state.tables.formats import JSON, TEXT, Shape, is_compatible
from streams.state.tables.naming import has_same_ids, is_opaque

SHAPE_TYPE: Final = "dwcp.shape"  # of the entities that tell other regions a `UsedShape`
SHAPES_MAX: Final = 1_000  # of one table in one region
_TRIED_MAX: Final = 4  # of a region's own, for a row in none of them


class Part(enum.StrEnum):
    """The halves of a record, as a registry's subjects name them."""

    KEY = "key"
    VALUE = "value"


class UsedShape(NamedTuple):
    """A shape that a region has met in its input, and the time of that record."""

    region: str
    part: Part
    shape: Shape
    time_ms: int

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Self:
        """Undo `to_json`; raises `EventError`, `LookupError`, `TypeError` or `ValueError`."""
        shape = Shape.from_json(fields["shape"])
        return cls(str(fields["region"]), Part(fields["part"]), shape, int(fields["time_ms"]))

    def to_json(self) -> dict[str, Any]:
        """Return its document, and its setting."""
        return self._asdict() | {"part": self.part.value, "shape": self.shape.to_json()}

    @property
    def name(self) -> str:
        """What follows the table's name in its entity's id, and in its setting's key."""
        return f"{self.region}/{self.part}-{self.shape.name}"

    @property
    def is_universal(self) -> bool:
        """Whether every region knows the shape without being told."""
        return self.shape in (TEXT, JSON)


class Shapes:
    """The shapes of one part of a table's records, as a region knows them.

    Attributes:
        known: All regions' shapes by name, the oldest first.
        own: Those of this region's input, the newest first.
        used: The names of those that some input is known to have.
    """

    def __init__(self, region: str, part: Part, used: Iterable[UsedShape]) -> None:
        ordered = sorted((u for u in used if u.part is part), key=lambda u: (u.time_ms, u.name))
        universal = TEXT if part is Part.KEY else JSON
        self.known = {universal.name: universal} | {one.shape.name: one.shape for one in ordered}
        self.own = {one.shape.name: one.shape for one in reversed(ordered) if one.region == region}
        self.used = {one.shape.name for one in ordered}
        self._part = part

    def is_publishable(self, shape: Shape) -> bool:
        """Tell whether the output may have records of a shape."""
        if not self.own or shape.name in self.own:
            return True
        # Compaction compares keys as bytes, so they keep to the input's own shapes.
        return self._part is Part.VALUE and any(
            is_compatible(shape, own) for own in self.own.values()
        )

    def choices(self, name: str | None) -> list[Shape] | None:
        """Return the shapes to try for a row, in order; None while its own is unknown.

        There are none if the row would mean something else in each that the output may have.

        Args:
            name: Of the row's shape; None or empty if no table has written it.
        """
        if name and name not in self.known:
            return None
        first = [self.known[name]] if name and self.is_publishable(self.known[name]) else []
        others = self.own.values() if self.own else reversed(self.known.values())
        # Without an input of our own, the universal shape is no guide to what consumers read.
        usable = [
            one for one in others if self.own or len(self.known) == 1 or one not in (TEXT, JSON)
        ]
        if name:
            usable = [one for one in usable if self._is_convertible(self.known[name], one)]
        return [*first, *(one for one in usable[:_TRIED_MAX] if one not in first)]

    def _is_convertible(self, written: Shape, wanted: Shape) -> bool:
        if self._part is Part.KEY:
            return has_same_ids(written.name, wanted.name)
        return not is_opaque(written) and not is_opaque(wanted)
