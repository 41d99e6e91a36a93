"""Tells which writes may be under way together: those that cannot get each other refused. Pure.

A write claims its entity, its paths and their parents, each in a mode, like a database's intention
locks. Writes that claim a name in the same mode fit in any order, so a hot counter takes no turns.
"""

import enum
from collections.abc import Hashable, Iterable, Iterator, Mapping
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


Claims = Mapping[Hashable, Mode]

_ROOT: Final = ""
_MODES: Final = {
    **dict.fromkeys(REPLACING, Mode.REPLACE),
    "add": Mode.COUNTER,
    "insert": Mode.SET,
    "discard": Mode.SET,
}


def exclusive_claims(changes: Iterable[Change]) -> Claims:
    """Return the claims that keep all other writes away from the entities of some changes."""
    return {change.entity_id: Mode.EXCLUSIVE for change in changes}


def shared_claims(changes: Iterable[Change]) -> Claims:
    """Return the least that some changes have to claim."""
    claims: dict[Hashable, Mode] = {}
    for change in changes:
        for name, mode in _of_change(change):
            if claims.setdefault(name, mode) is not mode:
                claims[name] = Mode.EXCLUSIVE
    return claims


def _of_change(change: Change) -> Iterator[tuple[Hashable, Mode]]:
    entity_id = change.entity_id
    is_delete = not change.is_patch and change.written["document"] is None
    yield entity_id, Mode.REPLACE if is_delete else Mode.ENTER
    if not change.is_patch:
        yield (entity_id, _ROOT), Mode.REPLACE
    for delta in in_order(change.deltas):
        for path, mode in _of_delta(delta):
            yield (entity_id, path), mode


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
