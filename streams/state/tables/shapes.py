"""Chooses the shapes in which a region publishes a table's rows. Pure.

A row keeps its own value's shape, as in a topic with several versions of a schema, unless this
region's consumers could not read that. It is then written in a shape of this region's input.
"""

import dataclasses
import enum
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, Self

from schemas.writer_schemas import WriterSchema
from streams.state.tables.formats import JSON, TEXT, Shape, is_compatible
from streams.state.tables.formats.shapes import Encoding, Trait
from streams.state.tables.naming import has_same_ids, is_opaque

SHAPE_TYPE: Final = "dwcp.shape"  # of the entities that tell other regions a `UsedShape`
SHAPES_MAX: Final = 1_000  # of one table in one region
_TRIED_MAX: Final = 4  # of a region's own, for a row in none of them


class Part(enum.StrEnum):
    """The halves of a record, as a registry's subjects name them."""

    KEY = "key"
    VALUE = "value"


class UsedShape(NamedTuple):
    """A shape that a region has met in its input, and the time of that record.

    Attributes:
        source: The text of a key's Avro schema in that region's registry, if it imports none. Only
            this text gets the id that producers have for it, and so gives a key their bytes.
    """

    region: str
    part: Part
    shape: Shape
    time_ms: int
    source: str = ""

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Self:
        """Undo `to_json`; raises `EventError`, `LookupError`, `TypeError` or `ValueError`."""
        shape = Shape.from_json(fields["shape"])
        used = cls(str(fields["region"]), Part(fields["part"]), shape, int(fields["time_ms"]))
        source = str(fields.get("source", ""))
        return used._replace(source=source) if WriterSchema.of(source) == shape.schema else used

    def to_json(self) -> dict[str, Any]:
        """Return its document, and its setting."""
        fields = self._asdict() | {"part": self.part.value, "shape": self.shape.to_json()}
        return {name: value for name, value in fields.items() if value != ""}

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
        sources: See `UsedShape.source`; that of this region's input, or else the oldest.
    """

    def __init__(self, region: str, part: Part, used: Iterable[UsedShape]) -> None:
        ordered = sorted((u for u in used if u.part is part), key=lambda u: (u.time_ms, u.name))
        universal = TEXT if part is Part.KEY else JSON
        self.known = {universal.name: universal} | {one.shape.name: one.shape for one in ordered}
        self.own = {one.shape.name: one.shape for one in reversed(ordered) if one.region == region}
        self.used = {one.shape.name for one in ordered}
        by_rank = sorted(ordered, key=lambda one: one.region != region)
        self.sources = {one.shape.schema: one.source for one in reversed(by_rank)}
        self._part = part

    def is_publishable(self, shape: Shape) -> bool:
        """Tell whether the output may have records of a shape."""
        if not self.own or shape.name in self.own:
            return True
        if self._part is Part.VALUE:
            return any(is_compatible(shape, own) for own in self.own.values())
        # Joins compare keys as bytes, so they keep to the input's own shapes. But its keys may all
        # have been ASCII, which does not show whether their writer escapes.
        return dataclasses.replace(shape, traits=shape.traits ^ {Trait.ESCAPES}).name in self.own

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
        choices = [*first, *(one for one in usable[:_TRIED_MAX] if one not in first)]
        if name and not first and self._is_json_key(self.known[name]):
            choices.append(self.known[name])
        return choices

    def _is_json_key(self, shape: Shape) -> bool:
        """Tell whether consumers can read a key that has other members than the input's."""
        return self._part is Part.KEY and _is_json(shape) and any(map(_is_json, self.own.values()))

    def _is_convertible(self, written: Shape, wanted: Shape) -> bool:
        if self._part is Part.KEY:
            return has_same_ids(written.name, wanted.name)
        return not is_opaque(written) and not is_opaque(wanted)


def _is_json(shape: Shape) -> bool:
    return shape.encoding is Encoding.JSON and shape.schema is None
