"""Tries changes on a copy of their entity, so that a writer can refuse them beforehand. Pure."""

from collections.abc import Callable
from functools import cached_property, partial
from typing import Any, Final

from schemas.amendments import MERGE_RULES
from schemas.changes import StateChange
from schemas.clocks import stamp_wall_ms
from schemas.errors import ConflictError
from schemas.event_times import EVENT_TIME, with_event_time
from schemas.field_writes import field_deltas
from schemas.ids import Version
from schemas.lifetimes import TTL
from schemas.tokens import read_token
from schemas.written_changes import Content, Written
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.rules.amending import Amending
from streams.state.rules.excerpts import Cipher
from streams.state.rules.scopes import unshare_written
from streams.state.rules.screening import is_self_sufficient
from streams.state.rules.steps import UNWRITTEN

# A change without effect has to keep its place in its record, because refusals are found by index.
# Removing a member that nobody has creates no entity.
_UNUSED_PATH: Final = "/dwcp.nothing"


class Trial:
    """The changes of one request to one entity, in order.

    Args:
        entity: As the region will show it; it is not changed.
        state: Its partition.
        region: Ours.
        stamp: What the changes' hybrid timestamp will be, about.
        cipher: The node's keys.

    Attributes:
        amendment_bytes: About the size of the amendments that will follow.
    """

    def __init__(
        self, entity: Entity, state: PartitionState, region: str, stamp: int, cipher: Cipher | None
    ) -> None:
        self.amendment_bytes = 0
        self._original = entity
        self._entity = entity
        self._vector = state.vector
        self._partition = state.partition
        self._cipher = cipher
        self._state = state
        self._version = Version(stamp, region, UNWRITTEN - 1, 0)

    def run(self, written: Written, content: Content | None = None, *, is_last: bool) -> Written:
        """Return what to write for a change; `content` spares encoding it again.

        That is the change itself, unless it discards from an unknown entity, which would create it.

        Raises:
            ConflictError: It cannot be applied.
        """
        is_timed = EVENT_TIME in written  # an earlier event may yet create the entity
        if not is_timed and self._only_takes_away(written) and self._is_unknown():
            if TTL in written:
                raise ConflictError(
                    f"entity = {written['entity']!r:.200}: there is none to renew; put it"
                )
            if "discard" in written:
                removed = written.get("remove") or [_UNUSED_PATH]
                written, content = {"entity": written["entity"], "remove": removed}, None
        if content is None:
            content = Content.of(written)
        change = _as_change(written, content)
        if not is_last or not self._needs_no_review(change):
            self._apply(change)
        return written

    @cached_property
    def _amending(self) -> Amending:
        return Amending(self._version.region, self._state, self._cipher)

    def _needs_no_review(self, change: StateChange) -> bool:
        """Tell without a copy of the entity that a first change is neither amended nor refused."""
        entity = self._entity
        was_deleted = entity.version is not None and entity.document is None
        if entity is not self._original or was_deleted:
            return False
        return is_self_sufficient(entity, change, self._version_of(change))

    def _version_of(self, change: StateChange) -> Version:
        return self._version._replace(stamp=change["hybrid_timestamp"] or self._version.stamp)

    def _only_takes_away(self, written: Written) -> bool:
        """Tell whether a change only removes or discards what has arrived here."""
        if "remove" not in written and "discard" not in written:
            return False
        operations = {delta["operation"] for delta in field_deltas(written)}
        if "discard" in operations:
            seen = read_token(written.get("token", "")).get(self._partition, {})
            if TTL in written or any(end > self._vector.get(r, 0) for r, end in seen.items()):
                return False
        return operations <= {"remove", "discard"}

    def _is_unknown(self) -> bool:
        """Tell whether the entity neither exists nor counts as deleted."""
        entity = self._entity
        if entity.version is None and entity.exists:
            return False
        if entity.document is None:
            entity = self._amending.view(entity)
        is_deleted = entity.version is not None and self._version.stamp <= entity.hidden_until
        return not entity.exists and not is_deleted

    def _writable(self, change: StateChange) -> Entity:
        """Return our copy of the entity, which shares no field that a change may write."""
        if self._entity is self._original:
            self._entity = self._original.with_fields(self._original.fields.fork())
        unshare_written(self._entity, self._original, change)
        return self._entity

    def _apply(self, change: StateChange) -> None:
        entity = self._writable(change)
        version = self._version_of(change)
        self._version = self._version._replace(change_index=version.change_index + 1)
        apply: Callable[[], int | None] = partial(
            entity.apply, change, version, self._vector, MERGE_RULES
        )
        if TTL in change:
            time_ms = stamp_wall_ms(version.stamp)
            apply = partial(entity.apply_with_lifetime, change, version, self._vector, time_ms)
        self._amending.review(entity, change, version, apply)
        for refusal in self._amending.take_refusals():
            raise refusal.error
        self.amendment_bytes = self._amending.unwritten_bytes


def _as_change(written: Written, content: Content) -> StateChange:
    document = content.document
    change: Any = {
        "change_id": "",
        "entity_id": written["entity"],
        "entity_type": "",
        "operation": "patch"
        if "document" not in written
        else "put"
        if document is not None
        else "delete",
        "document": document,
        "deltas": [*content.deltas],
        "hybrid_timestamp": None,
    }
    typed: StateChange = change | {TTL: written[TTL]} if TTL in written else change
    return with_event_time(typed, written)
