"""Merge rules 1, which apply to an origin's records until its log switches. Pure, and frozen.

==========  ===================  =====================================================
type        operations           what readers see
==========  ===================  =====================================================
register    set, remove          the value of the last writer
counter     add                  the sum of all that was added, in all regions
set         insert, discard      members; an insert wins over a concurrent discard
concurrent  concurrent           a list: every value that nobody has replaced yet
==========  ===================  =====================================================

Fields are laid over the document in the order of their versions, and replace whatever is in their
way. A put or delete removes only older registers, so the other types last as long as the entity's
id. A tombstone hides all fields until the next put.

Readers can also notice this:

- A patch of `/a/b` turns an empty array at `/a` into an object. A remove of `/a/b` leaves any array
  at `/a` as it is.
- An empty `seen` covers none of the other regions' writes.
- The amendment of a region on rules 2 can replace a concurrent write of its path under these rules.
"""

from collections.abc import Mapping
from typing import Any, Final

from schemas.changes import FieldDelta
from schemas.ids import Version
from schemas.patching import plain_value
from streams.state.crdt.field_types import (
    CausalField,
    Field,
    Register,
    Write,
    member_text,
    sorted_members,
)
from streams.state.crdt.fields import Fields


class Counter(CausalField):
    """The sum of what was added; whole numbers are exact."""

    __slots__ = ()
    name = "counter"

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        key = ("", write.version.region)
        old = self.slots.get(key)
        total = delta["value"] if old is None else old.value + delta["value"]
        self.fill(key, total, write, delta["path"])

    def read(self) -> Any:
        """Return the sum; regions in the order of their names, for fractions depend on it."""
        return sum(slot.value for _, slot in sorted(self.slots.items()))


class AddWinsSet(CausalField):
    """Members, each a JSON value."""

    __slots__ = ()
    name = "set"

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        member = member_text(plain_value(delta["value"]))
        if delta["operation"] == "discard":
            self._remove_seen((member,), write, member)
        else:
            self._contribute(member, write, delta["path"])

    def read(self) -> Any:
        """Return the members in the order of their JSON text."""
        return sorted_members({member for member, _ in self.slots})


class Concurrent(AddWinsSet):
    """Values that did not know of each other stand side by side: a set whose writes replace all."""

    __slots__ = ()
    name = "concurrent"

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        self._remove_seen({member for member, _ in self.slots}, write, "")
        self._contribute(member_text(plain_value(delta["value"])), write, delta["path"])


_TYPES: Final[Mapping[str, type[Field]]] = {
    "set": Register,
    "remove": Register,
    "add": Counter,
    "insert": AddWinsSet,
    "discard": AddWinsSet,
    "concurrent": Concurrent,
}


def apply_delta(
    fields: Fields, delta: FieldDelta, write: Write, document_version: Version | None
) -> int | None:
    """Return what a delta adds to the fingerprint; None if a newer write hides it."""
    kind = _TYPES[delta["operation"]]
    if kind is Register and document_version is not None and write.version < document_version:
        return None
    field, key = fields.ensure(delta["path"], kind), (delta["path"], kind.name)
    before = fields.hash_of(key)
    return None if field.apply(delta, write) is None else fields.hash_of(key) - before
