"""Applies other regions' records together with their previews. Pure."""

from collections.abc import Callable, Collection
from functools import partial
from itertools import takewhile

from connectors.log import NewRecord
from schemas.amendments import Undo
from schemas.changes import StateChange
from schemas.errors import EventError
from schemas.ids import Version
from streams.state.crdt.entity import Entity
from streams.state.crdt.outcomes import Outcome, Position
from streams.state.crdt.partition import PartitionState, bucket_of
from streams.state.records.previews import (
    PREVIEW_OFFSET,
    PackedPreview,
    preview_offsets,
    undo_headers,
    undo_of,
)
from streams.state.records.stretches import Stretch
from streams.state.rules.amending import Amending
from streams.state.rules.mending import Mending
from streams.state.rules.unapplied import Amendment
from streams.state.snapshots.previews import PreviewKey, StoredPreviews


class Previews:
    """Moves a partition's previews between its overlay and logs, snapshots and transfers.

    `was_reviewed` tells whether an earlier owner has stored all that a record of the replica topic
    called for, given its offset there.
    """

    def __init__(
        self,
        region: str,
        state: PartitionState,
        amending: Amending,
        was_reviewed: Callable[[int], bool],
    ) -> None:
        self._was_reviewed = was_reviewed
        self._region = region
        self._state = state
        self._amending = amending
        self._overlay = amending.overlay

    def load(self, stored: StoredPreviews) -> None:
        """Take those of a snapshot, and let the next snapshots have ours."""
        stored.needed = self._needed
        for key, record in stored.take_loaded():
            self._add(key, record.value or b"", undo_of(record.headers))

    def apply(self, stretch: Stretch, is_late: Callable[[], bool]) -> Outcome:
        """As `PartitionState.apply_some`, for the replica topic; only one while previews wait."""
        origin, copy, position = stretch.region, stretch.records[0], stretch.position(0)
        if position.offset == PREVIEW_OFFSET:
            if offsets := preview_offsets(copy):
                self._add(PreviewKey(origin, *offsets), copy.value or b"", undo_of(copy.headers))
            return Outcome(is_duplicate=True)
        if origin not in self._overlay.waiting:
            return self._state.apply_some(origin, stretch.entries, None, is_late)
        refusals = None
        # A replay has our later writes already, so it would mend what they have replaced.
        if self._state.merge_rules(self._region) > 1 and not self._was_reviewed(copy.offset):
            refusals = _Refusals(self._region, self._state, self._amending, position)
        outcome = self._state.apply(copy.value, position, refusals)
        outcome.touched.extend(self._overlay.activate(origin))
        if refusals is not None:
            refusals.mending.finish()
        return outcome

    def add(self, key: PreviewKey, packed: bytes) -> list[Entity]:
        """Take a transfer's `PackedPreview`, and return its entity if that reads differently."""
        _, undo, event = PackedPreview.decode(packed)
        return self._add(key, event, undo)

    def of_buckets(self, buckets: Collection[int]) -> list[tuple[str, Amendment]]:
        """Return the unapplied amendments that some buckets' readers see, with their origins."""
        vector_of = self._state.entity_vector
        return [
            (origin, amendment)
            for origin, amendment in self._overlay.amendments()
            if bucket_of(amendment.entity_id) in buckets
            and amendment.change_offset < vector_of(amendment.entity_id).get(origin, 0)
        ]

    def _add(self, key: PreviewKey, event: bytes, undo: Undo | None) -> list[Entity]:
        if key.origin == self._region:
            return []
        try:
            amendment = Amendment.decode(event, key.origin, key.offset, key.change_offset)
        except EventError:  # the amendment itself gets the dead letter
            return []
        amendment.undo = undo
        return self._overlay.add_preview(key.origin, amendment)

    def _needed(self) -> dict[PreviewKey, Callable[[], NewRecord]]:
        needed = {
            PreviewKey(origin, amendment.change_offset, amendment.offset): amendment
            for origin, amendment in self._overlay.amendments()
            if origin != self._region
        }
        return {key: partial(_snapshot_record, key, amendment) for key, amendment in needed.items()}


def _snapshot_record(key: PreviewKey, amendment: Amendment) -> NewRecord:
    return NewRecord(key.encode(), amendment.encode(), undo_headers(amendment.undo))


class _Refusals:
    """The `Reviewer` of another region's record, for the changes that its origin has refused."""

    def __init__(
        self, region: str, state: PartitionState, amending: Amending, position: Position
    ) -> None:
        waiting = amending.overlay.waiting[position.region]
        previews = [*takewhile(lambda one: one.change_offset <= position.offset, waiting)]
        self._amending = amending
        self.mending = Mending(region, state, amending, position.region, previews)
        self._undos: dict[tuple[str, int], tuple[Undo, list[Amendment]]] = {}  # by entity and index
        for amendment in previews:
            if (undo := amendment.undo) is not None:
                key = (amendment.entity_id, undo.change_index)
                self._undos.setdefault(key, (undo, []))[1].append(amendment)

    def review(
        self, entity: Entity, change: StateChange, version: Version, apply: Callable[[], int | None]
    ) -> int | None:
        """See `Reviewer`."""
        if (found := self._undos.get((entity.entity_id, version.change_index))) is None:
            return apply()
        undo, parts = found
        for amendment in parts:
            self._amending.reinstate(entity, version.region, amendment, undo)
        return self.mending.apply(entity, change, version, parts, apply)
