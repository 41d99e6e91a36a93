"""Takes changes apart into edits, and tells whether the order of two edits matters. Pure."""

from functools import cached_property
from typing import Any, Final, NamedTuple

from schemas.changes import StateChange
from schemas.lifetimes import TTL, split_lifetime
from schemas.patching import has_index
from streams.state.crdt.documents import parse_document
from streams.state.crdt.paths import is_within
from streams.state.crdt.rules2 import in_order, is_mentioned

_SET_OPERATIONS: Final = frozenset({"insert", "discard"})
_KEPT_BY_PUT: Final = _SET_OPERATIONS | {"add", "concurrent"}


class Edit(NamedTuple):
    """An edit is a delta, a lifetime, or a whole put or delete, whose path is empty."""

    operation: str
    path: str
    value: Any

    @property
    def replaces(self) -> bool:
        """Whether it can take away what another change has written."""
        return self.operation not in ("add", "insert")

    @property
    def reach(self) -> str:
        """The path that it affects. Removing an element moves the rest of its array."""
        parent, _, name = self.path.rpartition("/")
        return parent if self.operation == "remove" and has_index(f"/{name}") else self.path


class Edits:
    """The edits of one change. Most changes meet no other, so they are made on demand."""

    def __init__(self, change: StateChange) -> None:
        self._change = change

    @cached_property
    def all(self) -> list[Edit]:
        """The edits, in the order in which they take effect."""
        change = split_lifetime(self._change)
        if change["operation"] == "patch":
            deltas = in_order(change["deltas"])
            edits = [Edit(delta["operation"], delta["path"], delta["value"]) for delta in deltas]
        else:
            edits = [Edit(change["operation"], "", change["document"])]
        if TTL in change:
            edits.append(Edit("set", TTL, change[TTL]))
        return edits

    def conflicts(self, edit: Edit, later: Edit) -> bool:
        """Tell whether the order of one of these edits and another change's may matter.

        For example, two adds to `/n` do not conflict, but two appends to `/list/-` do. A put
        conflicts with an add only if it mentions the counter, because it keeps the others.
        """
        if edit == later:
            return edit.reach != edit.path or "-" in edit.path.split("/")
        if edit.operation == "put" and later.operation in _KEPT_BY_PUT:
            return has_index(later.path) or is_mentioned(self._document, later.path)
        if edit.operation == "concurrent" and later.operation == "put":
            return has_index(edit.path) or is_mentioned(parse_document(later.value), edit.path)
        if edit.path == later.path and "-" not in edit.path.split("/"):
            if edit.operation == later.operation == "add":
                return False
            if {edit.operation, later.operation} <= _SET_OPERATIONS:
                return bool(edit.value == later.value)
        is_delete = "delete" in (edit.operation, later.operation)  # it ends a lifetime, too
        return is_delete or is_within(edit.reach, later.reach) or is_within(later.reach, edit.reach)

    @cached_property
    def _document(self) -> dict[str, Any]:
        return parse_document(self._change["document"])
