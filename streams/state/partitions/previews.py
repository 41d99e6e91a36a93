"""Applies other regions' records together with their previews. Pure."""

from collections.abc import Callable

from connectors.log import LogRecord
from schemas.errors import EventError
from streams.state.crdt.entity import Entity
from streams.state.crdt.outcomes import Outcome, Position
from streams.state.crdt.partition import PartitionState, bucket_of
from streams.state.records.previews import PREVIEW_OFFSET, preview_offsets
from streams.state.rules.amending import Amending
from streams.state.rules.unapplied import Amendment
from streams.state.snapshots.previews import PreviewKey, StoredPreviews


class Previews:
    """Moves a partition's previews between its overlay and logs, snapshots and transfers."""

    def __init__(self, region: str, state: PartitionState, amending: Amending) -> None:
        self._region = region
        self._state = state
        self._overlay = amending.overlay

    def load(self, stored: StoredPreviews) -> None:
        """Take those of a snapshot, and let the next snapshots have ours."""
        stored.needed = self._needed
        for key, event in stored.take_loaded():
            self.add(key, event)

    def apply(self, copy: LogRecord, position: Position) -> Outcome:
        """As `PartitionState.apply`, for a record of the replica topic."""
        origin = position.region
        if position.offset == PREVIEW_OFFSET and (offsets := preview_offsets(copy)):
            self.add(PreviewKey(origin, *offsets), copy.value or b"")
        outcome = self._state.apply(copy.value, position)
        if origin in self._overlay.waiting:
            outcome.touched.extend(self._overlay.activate(origin))
        return outcome

    def add(self, key: PreviewKey, event: bytes) -> list[Entity]:
        """Take another region's amendment, and return its entity if that reads differently now."""
        if key.origin == self._region:
            return []
        try:
            amendment = Amendment.decode(event, key.origin, key.offset, key.change_offset)
        except EventError:  # the amendment itself gets the dead letter
            return []
        return self._overlay.add_preview(key.origin, amendment)

    def of_bucket(self, bucket: int) -> list[tuple[str, Amendment]]:
        """Return the unapplied amendments that a bucket's readers see, with their origins."""
        vector = self._state.bucket_vector(bucket)
        return [
            (origin, amendment)
            for origin, amendment in self._overlay.amendments()
            if bucket_of(amendment.entity_id) == bucket
            and amendment.change_offset < vector.get(origin, 0)
        ]

    def _needed(self) -> dict[PreviewKey, Callable[[], bytes]]:
        return {
            PreviewKey(origin, amendment.change_offset, amendment.offset): amendment.encode
            for origin, amendment in self._overlay.amendments()
            if origin != self._region
        }
