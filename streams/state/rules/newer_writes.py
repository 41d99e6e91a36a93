"""What an entity still shows of the writes that are newer than a rerouted change. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from schemas.amendments import step
from schemas.ids import Version
from schemas.patching import has_index, plain_value
from schemas.stamp_counts import count_of
from streams.state.crdt.documents import parse_document
from streams.state.crdt.field_types import Field, Register, SlotKey, member_text
from streams.state.crdt.paths import is_within, with_parents
from streams.state.crdt.reading import ByType
from streams.state.crdt.rules2 import is_mentioned
from streams.state.crdt.rules2_types import Base, Contributions, Excluded, Members, Run, Sum, Value
from streams.state.rules.edits import Edit, Edits
from streams.state.rules.excerpts import Excerpts
from streams.state.rules.recent_writes import Later, RecentWrite
from streams.state.rules.scopes import Scope, View
from streams.state.rules.steps import Draft

_MARK_PATH: Final = "/dwcp.restamped"  # holds no value, only a timestamp

LaterAdds = Mapping[tuple[str, str], Sequence[Any]]
"""By path and region, the amounts that a counter has got since a misplaced change."""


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
        stamp: The copy's.
        is_complete: See `Later`.
        adds: Those that a reset can tell from the rest of their counter.
    """

    def __init__(
        self,
        view: View,
        scope: Scope,
        version: Version,
        later: Later,
        own: Edits,
        excerpts: Excerpts,
    ) -> None:
        self.entity = view(Scope(scope.paths))  # with all members of its sets
        is_newer = self.entity.version is not None and self.entity.version > version
        self.document = self.entity.version if is_newer else None
        self.stamp = version.stamp
        self._view = view
        self._scope = scope
        self._version = version
        self._excerpts = excerpts
        mark = view(Scope([_MARK_PATH])).fields.get((_MARK_PATH, Value.name))
        self._marked_stamp = -1 if mark is None else mark.version.stamp
        self.is_complete = later.is_complete
        self._later: defaultdict[str, list[tuple[RecentWrite, Edit]]] = defaultdict(list)  # by path
        for write, edit in later.edits():
            self._later[edit.path].append((write, edit))
        self.adds: dict[tuple[str, str], list[Any]] = {}
        own_adds = {edit.path for edit in own.all if edit.operation == "add"}
        for path in self._later.keys() - own_adds:
            self._find_adds(path)

    def read(self) -> dict[str, Any]:
        """Return the scope's part of the document."""
        return self._excerpts.read(self._view, self._scope)

    def read_document(self) -> dict[str, Any]:
        """Return the last put's document, without the fields that lie over it."""
        document: dict[str, Any] = self._excerpts.decrypt(parse_document(self.entity.document))
        return document

    def fields_around(self, path: str) -> Iterator[tuple[str, Field]]:
        """Yield each field at, above and below a path that has a newer write, with its own path."""
        fields = self.entity.fields
        for key in fields.overlapping([path]):
            field_path, field = key[0], fields[key]
            is_newer = field.version > self._version
            if isinstance(field, Contributions):
                is_later = isinstance(field, Sum | Members) and field_path in self._later
                is_later = is_later and not isinstance(field, Excluded) and bool(field.live())
                is_newer = is_later or (is_newer and self._has_newer(field, field.live()))
            if is_newer and field_path and field_path != _MARK_PATH:
                yield field_path, field

    def is_replaced(self, path: str) -> bool:
        """Tell whether a newer write has replaced a path, and so all that the copy leaves there."""
        if self.document is not None and is_mentioned(self.read_document(), path):
            return True
        fields = self.entity.fields
        values = (fields.get((outer, Value.name)) for outer in with_parents([path]))
        newer = (value for value in values if value is not None and value.version > self._version)
        return not all(map(self.is_derived, newer))

    def is_separable(self, path: str, field: Field) -> bool:
        """Tell whether the copy's resets take all that is older from a field, and nothing else."""
        if isinstance(field, Sum):
            return all(self._is_run_separable(path, field, region) for _, region in field.live())
        if type(field) is Members and self.has_only_inserts(path):
            return True  # see `are_inserts_last`
        return self.is_wholly_newer(path, field)

    def is_wholly_newer(self, path: str, field: Field) -> bool:
        """Tell whether a counter or set certainly has nothing from before the copy."""
        if not isinstance(field, Contributions) or isinstance(field, Base | Excluded):
            return False
        if isinstance(field, Sum):
            return all(self._is_run_newer(path, field, region) for _, region in field.live())
        return all(self._has_newer(field, [slot_key]) for slot_key in field.live())

    def has_older(self, path: str, field: Field) -> bool:
        """Tell whether a counter or set certainly had something before the copy."""
        if not isinstance(field, Sum | Members) or isinstance(field, Excluded):
            return False
        later_places = {write.version[1:3] for write, _ in self._later.get(path, ())}
        for slot_key in field.live():
            region = slot_key[1]
            if (path, region) in self.adds and isinstance(field, Sum):
                is_newer = self._is_run_newer(path, field, region)
            else:
                is_later = (region, field.slots[slot_key].offset) in later_places
                is_newer = is_later or self._has_newer(field, [slot_key])
            if not is_newer:
                return True
        return False

    def was_replaced_first(self, path: str) -> bool:
        """Tell whether the first later write to a path has replaced what stood there."""
        first = self._first_operations(with_parents([path]))
        return bool(first) and first <= {"put", "delete", "set", "remove"}

    def begins_with_patch(self) -> bool:
        """Tell whether the first later write may be a patch."""
        return bool(self._first_operations(self._later) - {"put", "delete"})

    def indexed_paths(self) -> list[str]:
        """Return the paths of the later writes that may have led into an array."""
        return [path for path in self._later if has_index(path)]

    def outlasts_discard(self, path: str, member: str, seen_end: float) -> bool:
        """Tell whether a discard that affects our log up to an offset spares all later inserts."""
        field: Any = self.entity.fields.get((path, Members.name))
        inserting = {
            write.version.region
            for write, edit in self._later.get(path, ())
            if edit.operation == "insert" and member_text(plain_value(edit.value)) == member
        }
        return all(
            self._has_newer(field, [slot_key])
            and (slot_key[1] != self._version.region or slot.offset >= seen_end)
            for slot_key, slot in (field.slots_of([member]) if field else {}).items()
            if slot_key[1] in inserting
        )

    def are_inserts_last(self, path: str) -> bool:
        """Tell whether a reset of a set's older inserts spares the later ones.

        It takes all of a region's inserts up to a place in its log. An earlier copy may have landed
        behind a later insert, or have taken its slot.
        """
        field = self.entity.fields.get((path, Members.name))
        if not isinstance(field, Members):
            return True
        last_older: dict[str, int] = {}  # the offset, by region
        for slot_key, slot in field.slots.items():
            if not self._has_newer(field, [slot_key]):
                last_older[slot_key[1]] = max(slot.offset, last_older.get(slot_key[1], -1))
        versions = (write.version for write, _ in self._later.get(path, ()))
        return all(version.offset > last_older.get(version.region, -1) for version in versions)

    def has_only_inserts(self, path: str) -> bool:
        """Tell whether inserts are all that has happened to a path since the copy's original."""
        return self._has_only("insert", path)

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
        if self.document is None or self.is_replaced(path):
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

    def _first_operations(self, paths: Iterable[str]) -> set[str]:
        """Return what was done to some paths in the first millisecond with a later write."""
        edits = [one for path in paths for one in self._later.get(path, ())]
        first_ms = min((write.written_ms for write, _ in edits), default=0)
        return {edit.operation for write, edit in edits if write.written_ms == first_ms}

    def _has_only(self, operation: str, path: str) -> bool:
        around = (
            edit
            for other, edits in self._later.items()
            if is_within(other, path) or is_within(path, other)
            for _, edit in edits
        )
        found = {(edit.operation, edit.path) for edit in around}
        return self.is_complete and found == {(operation, path)}

    def _find_adds(self, path: str) -> None:
        """Note a counter's later adds, where all of them are still part of their region's run."""
        field = self.entity.fields.get((path, Sum.name))
        if not isinstance(field, Sum) or not self._has_only("add", path):
            return
        for _, region in field.live():
            adds = [one for one in self._later[path] if one[0].version.region == region]
            offsets = [write.version.offset for write, _ in adds]
            if offsets and field.has_last_adds(region, offsets):
                self.adds[path, region] = [edit.value for _, edit in adds]

    def _is_run_separable(self, path: str, field: Sum, region: str) -> bool:
        if (path, region) in self.adds or self._is_run_newer(path, field, region):
            return True
        return not self._has_newer(field, [("", region)])

    def _is_run_newer(self, path: str, field: Sum, region: str) -> bool:
        run = field.run_of(region)
        assert run is not None, "it is live"
        if amounts := self.adds.get((path, region)):
            return len(amounts) == field.live_add_count(region)
        return self._has_newer(field, [("", region)]) and self._has_begun_later(run)

    def _has_begun_later(self, run: Run) -> bool:
        """A run has only its last add's timestamp, and its first add's place in the log."""
        if run.add_count == 1:
            return True
        put = self.document
        return put is not None and put.region == run.region and put.offset < run.first_offset


def _may_be_amendment(version: Version) -> bool:
    """An amendment's timestamp is one count above another. An append time has the count 0."""
    return count_of(version.stamp) > 0
