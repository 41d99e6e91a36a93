"""Writes a lifetime or a type after a review, which no step of an amendment can. Pure.

A correction is an ordinary late change, so every release applies it alike. It has the time of the
change that it corrects: it renews nothing, and later writes win over it.

It has no preview of its own. An amendment follows it in the same transaction, and tells readers of
it until it is applied: of a type by its `Undo`, and of a lifetime by a step that `ends_lifetimes`.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from schemas.amendments import CORRECTION_ID, Step, step
from schemas.changes import FieldDelta, StateChange, remove_field
from schemas.ids import Version
from schemas.lifetimes import TTL, lifetime_deltas
from streams.state.crdt.entity import Entity
from streams.state.crdt.rules2_types import Lifetime
from streams.state.rules.steps import Draft

UNUSED_PATH: Final = "/dwcp.nothing"
_NO_EFFECT: Final = remove_field(UNUSED_PATH)  # a patch needs a delta
# It resets a value that no lifetime has, so it changes nothing that is stored.
_LIFETIMES_ENDED: Final[Step] = {**step("reset", "", "ended"), "field_type": Lifetime.name}


class _WrongType(NamedTuple):
    version: Version  # of the write that has named it
    right_type: str


class Corrections:
    """Those of one partition.

    Attributes:
        unwritten: To be appended in the transaction of the next amendments.
    """

    def __init__(self, region: str) -> None:
        self.unwritten: list[StateChange] = []
        self._region = region
        self._wrong_types: dict[str, _WrongType] = {}  # by entity, until it is corrected

    def take(self) -> list[StateChange]:
        """Return `unwritten`, and empty it."""
        taken = self.unwritten
        self.unwritten = []
        return taken

    def end_lifetimes(self, entity_id: str, stamp: int) -> Draft:
        """Override all lifetimes from before a stamp, also those that have not arrived yet.

        Returns:
            The amendment that has to follow.
        """
        self._queue(entity_id, "", stamp - 1, lifetime_deltas({TTL: None}))
        return Draft(stamp - 1, [{**_LIFETIMES_ENDED, "region": self._region}])

    def apply_refused(
        self, entity: Entity, version: Version, apply: Callable[[], int | None]
    ) -> int | None:
        """Apply a change that must leave the entity's type as it is."""
        wrong = self._wrong_types.pop(entity.entity_id, None)
        right_type = entity.entity_type
        if wrong is not None and wrong.version == entity.type_version:
            right_type = wrong.right_type
        added = apply()
        if right_type and entity.entity_type != right_type and entity.type_version:
            self._wrong_types[entity.entity_id] = _WrongType(entity.type_version, right_type)
            if entity.type_version == version:
                self._queue(entity.entity_id, right_type, version.stamp, [_NO_EFFECT])
        return added

    def replaced_type(self, entity_id: str, version: Version) -> str:
        """Return the type that a refused change has just replaced, or an empty text."""
        wrong = self._wrong_types.get(entity_id)
        return wrong.right_type if wrong is not None and wrong.version == version else ""

    def apply_correction(
        self, entity: Entity, change: StateChange, version: Version, apply: Callable[[], int | None]
    ) -> int | None:
        """Apply one. A write of the same millisecond may stand before it, whose type must stay."""
        if change["entity_type"] and entity.entity_id in self._wrong_types:
            return self.apply_refused(entity, version, apply)
        return apply()

    def _queue(
        self, entity_id: str, entity_type: str, stamp: int, deltas: list[FieldDelta]
    ) -> None:
        change: Any = {
            "change_id": CORRECTION_ID,
            "entity_id": entity_id,
            "entity_type": entity_type,
            "operation": "patch",
            "document": None,
            "deltas": deltas,
            "hybrid_timestamp": stamp,
            "origin_region": self._region,
        }
        self.unwritten.append(change)


def ends_lifetimes(one: Step) -> bool:
    """Tell whether a step is that of `Corrections.end_lifetimes`."""
    return one["field_type"] == Lifetime.name and one["value"] == _LIFETIMES_ENDED["value"]
