"""Which writes a bucket has, when that differs between its key-spaces. Pure.

Under residency rules, a peer may give only some origins' writes to a key-space. The bucket's
vector is then the lowest of its parts. Logs go on from there, and each part skips what it has.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from schemas.partitioning import key_space_of
from schemas.tokens import join_positions

Vector = Mapping[str, int]


class Coverage(NamedTuple):
    """The version vectors of some key-spaces, and that of the `rest`."""

    rest: Vector
    key_spaces: Mapping[str, Vector] = {}

    def of(self, key_space: str) -> Vector:
        """Return the vector of a key-space."""
        return self.key_spaces.get(key_space, self.rest)

    def of_entity(self, entity_id: str) -> Vector:
        """Return the vector of an entity."""
        return self.of(key_space_of(entity_id)) if self.key_spaces else self.rest

    @property
    def vectors(self) -> list[Vector]:
        """Those of all parts."""
        return [self.rest, *self.key_spaces.values()]

    @property
    def floor(self) -> dict[str, int]:
        """What all parts have."""
        vectors = self.vectors
        shared = (origin for origin in self.rest if all(origin in vector for vector in vectors))
        return {origin: min(vector[origin] for vector in vectors) for origin in shared}

    def join(self, other: "Coverage") -> "Coverage":
        """Return what either has. Only key-spaces that differ from the rest are listed."""
        rest = join_positions(self.rest, other.rest)
        names = sorted({*self.key_spaces, *other.key_spaces})
        joined = ((name, join_positions(self.of(name), other.of(name))) for name in names)
        return Coverage(rest, {name: vector for name, vector in joined if vector != rest})

    def waiving(self, origins: Mapping[str, Iterable[str]]) -> "Coverage":
        """Let key-spaces catch up with the rest in the origins whose writes they will never get."""
        return self.join(Coverage({}, {name: only(self.rest, origins[name]) for name in origins}))

    def without(self, origins: Collection[str]) -> "Coverage":
        """Forget some origins."""
        rest, *parts = (only(vector, vector.keys() - origins) for vector in self.vectors)
        return Coverage(rest, dict(zip(self.key_spaces, parts, strict=True)))


def only(vector: Vector, origins: Iterable[str]) -> dict[str, int]:
    """Return the offsets of some origins."""
    return {origin: vector[origin] for origin in sorted(origins) if origin in vector}
