"""What an entity still shows of the writes that are newer than a rerouted change. Pure."""

from collections.abc import Iterable, Iterator
from typing import Final

from schemas.amendments import step
from schemas.ids import Version
from schemas.stamp_counts import count_of
from streams.state.crdt.field_types import Field, Register, SlotKey
from streams.state.crdt.reading import ByType
from streams.state.crdt.rules2_types import Base, Contributions, Excluded, Members, Run, Sum, Value
from streams.state.rules.excerpts import Excerpts
from streams.state.rules.scopes import Scope, View
from streams.state.rules.steps import Draft

_MARK_PATH: Final = "/dwcp.restamped"  # holds no value, only a timestamp


def marked(draft: Draft) -> Draft:
    """Let a copy's amendment record that it writes with a later timestamp than the copy's.

    The next copies from the same partition have earlier timestamps than that. Without the mark they
    would lose against their predecessor. It is part of the entity, so it outlasts the owner.
    """
    if all(written["operation"] == "reset" for written in draft.steps):
        return draft
    return Draft(draft.stamp, [*draft.steps, step("void", _MARK_PATH)])


def is_wholly_older(by_type: ByType, stamp: int) -> bool:
    """Tell whether a counter or set has had no write after a stamp, except a put that kept it."""
    written = [field for name, field in by_type.items() if name != Base.name]
    stamps = [field.stamp_of(slot_key) for field in written for slot_key in field.live()]
    return bool(stamps) and max(stamps) <= stamp


class NewerWrites:
    """The writes that have overtaken a copy within a scope.

    Attributes:
        entity: The scope's part of it, before the copy.
        document: The version of its put or delete, if that is newer.
    """

    def __init__(self, view: View, scope: Scope, version: Version, excerpts: Excerpts) -> None:
        self.entity = view(Scope(scope.paths))  # with all members of its sets
        is_newer = self.entity.version is not None and self.entity.version > version
        self.document = self.entity.version if is_newer else None
        self._version = version
        self._excerpts = excerpts
        mark = view(Scope([_MARK_PATH])).fields.get((_MARK_PATH, Value.name))
        self._marked_stamp = -1 if mark is None else mark.version.stamp

    def fields_around(self, path: str) -> Iterator[tuple[str, Field]]:
        """Yield each field at, above and below a path that has a newer write, with its own path."""
        fields = self.entity.fields
        for key in fields.overlapping([path]):
            field_path, field = key[0], fields[key]
            is_newer = field.version > self._version
            if is_newer and isinstance(field, Contributions):
                is_newer = self._has_newer(field, field.live())
            if is_newer and field_path and field_path != _MARK_PATH:
                yield field_path, field

    def is_wholly_newer(self, field: Field) -> bool:
        """Tell whether a counter or set certainly has nothing from before the copy."""
        if not isinstance(field, Contributions) or isinstance(field, Base | Excluded):
            return False
        if not all(self._has_newer(field, [slot_key]) for slot_key in field.live()):
            return False
        if not isinstance(field, Sum):
            return True
        runs = (field.run_of(region) for _, region in field.live())
        return all(run is not None and self._has_begun_later(run) for run in runs)

    def has_insert(self, field: Members, member: str) -> bool:
        """Tell whether a newer write has inserted a member, given as JSON text."""
        return self._has_newer(field, field.slots_of([member]))

    def has_discard(self, field: Members) -> bool:
        """Tell whether a region's last change of a set is newer, and has inserted nothing.

        That is the only trace of a discard. Every change fills the empty member's slot.
        """
        for slot_key, last in field.slots_of([""]).items():
            inserts = (
                (slot.offset, slot.change_index)
                for (member, region), slot in field.slots.items()
                if member and region == slot_key[1]
            )
            is_newer = self._has_newer(field, [slot_key])
            if is_newer and (last.offset, last.change_index) not in inserts:
                return True
        return False

    def is_kept(self, path: str) -> bool:
        """Tell whether the newer put has kept a counter or set, and so commutes with the copy."""
        if self.document is None:
            return False
        fields = (self.entity.fields[key] for key in self.entity.fields.at([path]))
        return any(
            field.stamp_of(slot_key) < self.document.stamp
            for field in fields
            if isinstance(field, Sum | Members)
            for slot_key in field.live()
        )

    def is_derived(self, field: Field) -> bool:
        """Tell whether an amendment may have made a value from what stood there before the copy."""
        if not isinstance(field, Register):
            return isinstance(field, Base)
        if field.is_void or self.is_restamped(field.version):
            return True
        if not _may_be_amendment(field.version):
            return False
        return isinstance(self._excerpts.decrypt(field.read()), list)  # an edit's whole array

    def is_restamped(self, version: Version) -> bool:
        """Tell whether a newer write may be an earlier copy's: see `marked`."""
        return version.stamp <= self._marked_stamp and _may_be_amendment(version)

    def _has_newer(self, field: Contributions, slot_keys: Iterable[SlotKey]) -> bool:
        return any(field.stamp_of(slot_key) > self._version.stamp for slot_key in slot_keys)

    def _has_begun_later(self, run: Run) -> bool:
        """A run has only its last add's timestamp, and its first add's place in the log."""
        if run.add_count == 1:
            return True
        region, first_offset, *_ = run.name.split("/")
        put = self.document
        return put is not None and put.region == region and put.offset < int(first_offset)


def _may_be_amendment(version: Version) -> bool:
    """An amendment's timestamp is one count above another. An append time has the count 0."""
    return count_of(version.stamp) > 0
