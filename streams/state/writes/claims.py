"""Tells which writes may be under way together: those that cannot get each other refused. Pure.

A write claims its entity, its paths and their parents, each in a mode, like a database's intention
locks. Writes that claim a name in the same mode fit in any order, so a hot counter takes no turns.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from schemas.changes import FieldDelta
from schemas.patching import has_index
from streams.state.crdt.paths import parents_of
from streams.state.crdt.rules2 import REPLACING, in_order
from streams.state.writes.requests import Change


class Mode(enum.IntEnum):
    """What a write does with an entity or a path."""

    EXCLUSIVE = enum.auto()  # shared with no other write
    REPLACE = enum.auto()
    ENTER = enum.auto()  # it writes something inside
    COUNTER = enum.auto()
    SET = enum.auto()


Name = tuple[int, str, str | None]
"""A partition, an entity, and one of its paths, or None for the entity itself."""
Claims = Mapping[Name, Mode]

CONFLICTING: Final = {
    mode: [other for other in Mode if other is not mode or mode is Mode.EXCLUSIVE] for mode in Mode
}

_ROOT: Final = ""
_OF_PUT: Final = ((None, Mode.ENTER), (_ROOT, Mode.REPLACE))
_OF_DELETE: Final = ((None, Mode.REPLACE), (_ROOT, Mode.REPLACE))
_MODES: Final = {
    **dict.fromkeys(REPLACING, Mode.REPLACE),
    "add": Mode.COUNTER,
    "insert": Mode.SET,
    "discard": Mode.SET,
}


def claims_of(changes: Iterable[Change], *, is_alone: bool) -> Claims:
    """Return the least that some changes have to claim, or what keeps all other writes away."""
    claims: dict[Name, Mode] = {}
    for change in changes:
        for path, mode in [(None, Mode.EXCLUSIVE)] if is_alone else _of_change(change):
            name = (change.partition, change.entity_id, path)
            if claims.setdefault(name, mode) is not mode:
                claims[name] = Mode.EXCLUSIVE
    return claims


def _of_change(change: Change) -> Iterable[tuple[str | None, Mode]]:
    if not change.is_patch:
        return _OF_DELETE if change.content.document is None else _OF_PUT
    claims: list[tuple[str | None, Mode]] = [(None, Mode.ENTER)]
    for delta in in_order(change.content.deltas):
        claims += _of_delta(delta)
    return claims


def _of_delta(delta: FieldDelta) -> Iterator[tuple[str, Mode]]:
    path = delta["path"]
    mode = _MODES[delta["operation"]]
    yield path, mode
    parent, _, name = path.rpartition("/")
    may_be_element = has_index(f"/{name}")
    if parent == _ROOT and mode is Mode.REPLACE and not may_be_element:
        return  # it fits whatever document is put
    for outer in parents_of(path):
        yield outer, Mode.ENTER
    if parent != _ROOT and may_be_element and delta["operation"] == "remove":
        yield parent, Mode.EXCLUSIVE  # it moves the elements behind it
