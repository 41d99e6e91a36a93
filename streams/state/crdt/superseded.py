"""Tells whether a change has lost by its timestamp, which leaves no trace in its entity. Pure.

A change is *superseded* if a newer write was there first, and keeps one of its values from showing.
For example, a put from 12:00:01 arrives after one from 12:00:02. In a region that gets them the
other way round, the first is only overwritten, as most writes are sooner or later.

Counters, sets and `concurrent` fields merge their writes, so those are never superseded.

`dwcp_changes_superseded_total` counts a change once, even if several of its fields lose. It leaves
out duplicates, state transfers, dead letters, changes that an amendment lets win after all, and all
that a node replays when it takes over a partition.
"""

from typing import Final, NamedTuple

from schemas.changes import StateChange
from schemas.ids import Version
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Register
from streams.state.crdt.paths import with_parents
from streams.state.crdt.rules2_types import Value

_OVERWRITING: Final = frozenset({"set", "remove"})
_LAST_WRITER_WINS: Final = (Register.name, Value.name)  # under merge rules 1 and 2


class SupersededChange(NamedTuple):
    """A superseded change, with the timestamp of the newest write that has beaten it."""

    entity_id: str
    winning_stamp: int


def superseded(entity: Entity, change: StateChange, version: Version) -> SupersededChange | None:
    """Return what has beaten a change that was just applied to an entity, if anything has.

    A put or delete loses to a newer put or delete. A patch's `set` or `remove` also loses to a
    newer one at its path, or at a path that contains it.
    """
    rivals = [entity.version]
    is_chained = change.get("base_version") is not None  # such a patch stands for a put
    if change["operation"] == "patch" and not is_chained:
        paths = [delta["path"] for delta in change["deltas"] if delta["operation"] in _OVERWRITING]
        if not paths:
            return None
        for path in with_parents(paths):
            fields = (entity.fields.get((path, name)) for name in _LAST_WRITER_WINS)
            rivals += [field.version for field in fields if field is not None]
    winner = max(filter(None, rivals), default=version)
    return SupersededChange(entity.entity_id, winner.stamp) if winner > version else None
