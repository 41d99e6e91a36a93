"""Notices changes that merge rules 1 apply otherwise than their writers expect. Pure.

Kafka producers bypass `translation`, and their records cannot be corrected under those rules. So
an operator can only be told.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from schemas.changes import FieldDelta, StateChange
from schemas.errors import ConflictError
from schemas.ids import Version
from schemas.patching import Missing, has_index, plain_value, value_at
from streams.state.crdt.entity import Entity
from streams.state.crdt.rules1 import AddWinsSet, Counter
from streams.state.rules.excerpts import Excerpts
from streams.state.rules.scopes import part_of
from streams.state.rules.translation import LenientEditor, scope_under_rules_1

_CREATED_BY: Final = {"add": Counter.name, "insert": AddWinsSet.name, "discard": AddWinsSet.name}


class Surprises:
    """A `Reviewer` that changes nothing, and counts."""

    def __init__(self) -> None:
        self._count = 0
        self._last = ""

    def describe(self) -> list[str]:
        """Return a sentence for operators, if there was any such change."""
        text = (
            "under merge rules 1, changes of Kafka producers have replaced an array or a plain "
            f"value ({self._count:,}, lately {self._last}): put those entities again"
        )
        return [text] if self._count else []

    def review(
        self, entity: Entity, change: StateChange, _: Version, apply: Callable[[], int | None], /
    ) -> int | None:
        """See `Reviewer`."""
        paths = {delta["path"]: None for delta in change["deltas"] if _is_suspect(entity, delta)}
        if not paths or not entity.is_visible:
            return apply()
        excerpts = Excerpts(entity.entity_id, None)
        deltas = [delta for delta in change["deltas"] if delta["path"] in paths]
        read = partial(excerpts.read, partial(part_of, entity), scope_under_rules_1(entity, deltas))
        editor = LenientEditor(read(), deltas)
        is_refused = False
        try:
            for delta in deltas:
                editor.apply(delta["operation"], delta["path"], plain_value(delta["value"]))
        except ConflictError:
            is_refused = True
        editor.finish()
        added = apply()
        shown = read()
        differing = (
            path
            for path in paths
            if not is_refused
            and not isinstance(expected := value_at(editor.document, path), Missing)
            and expected != value_at(shown, path)
        )
        if path := min(editor.arrays, default=None) or next(differing, None):
            self._count += 1
            self._last = f"{path!r:.100} of {entity.entity_id!r:.100}"
        return added


def _is_suspect(entity: Entity, delta: FieldDelta) -> bool:
    """Tell cheaply whether a delta may lead into an array, or hide a plain value."""
    kind = _CREATED_BY.get(delta["operation"])
    return has_index(delta["path"]) or bool(kind and (delta["path"], kind) not in entity.fields)
