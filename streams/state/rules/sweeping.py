"""The amendments that no change asks for, because only time has made them due. Pure.

For example, an entity's lifetime ended long ago. Readers have not seen it since, but it still
counts in the fingerprint, so no region may drop it by itself. The sweep appends a delete instead,
which all regions apply alike.
"""

from collections.abc import Collection

from schemas.amendments import step
from schemas.clocks import pack_stamp, stamp_wall_ms
from streams.state.crdt.coverage import Vector
from streams.state.crdt.entity import Entity
from streams.state.crdt.fields import LIFETIME
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.rules2_types import Sum
from streams.state.rules.amending import Amending
from streams.state.rules.steps import Draft, clearing_leftovers, reset


class GarbageSweep:
    """Searches a partition's buckets, and queues what it finds with `amending`."""

    def __init__(self, region: str, state: PartitionState, amending: Amending) -> None:
        self._region = region
        self._state = state
        self._amending = amending
        self._overlay = amending.overlay

    def sweep(
        self, bucket: int, regions: Collection[str], neighbours: Collection[Vector] = ()
    ) -> None:
        """Amend what collection cannot drop by itself, because it counts in the fingerprint.

        Args:
            bucket: Its number.
            regions: See `PartitionState.horizon`.
            neighbours: What each region that we link with has applied of the logs that it gets.
        """
        horizon = self._state.horizon(regions)
        self._overlay.forget_waiting(regions, horizon)
        for entity in self._overlay.entities():
            self._state.agenda.add(entity)
        for entity in self._state.agenda.due(bucket, horizon):
            if entity.is_compressed and not self._is_sweep_due(entity, horizon):
                continue
            if entity.fields.may_have_garbage:
                self._amending.reset_orphans(entity)
            if entity.entity_id in self._overlay:
                self._sweep_previewed(entity, regions, horizon)
            if entity.fields and entity.entity_id not in self._overlay:
                if LIFETIME in entity.fields:
                    self._delete_expired(entity, horizon)
                if entity.document is None and entity.is_deleted_before(horizon):
                    self._amending.queue(entity.entity_id, *clearing_leftovers(entity))
                if entity.fields.may_have_garbage:
                    self._end_runs(entity, neighbours, horizon)

    def _sweep_previewed(self, entity: Entity, regions: Collection[str], horizon: int) -> None:
        """An evicted region's amendments never arrive, so its previews go with their entity."""
        if not self._overlay.steps_of(entity.entity_id).keys().isdisjoint(regions):
            return
        shown = self._overlay.view(entity)
        if shown.exists:
            self._delete_expired(shown, horizon)
        elif shown.newest is not None and shown.newest.stamp < horizon:
            if entity.exists:  # only the previews hide it
                delete = Draft(shown.newest.stamp + 1, [step("delete", "")])
                self._amending.queue(entity.entity_id, delete)
            else:
                self._overlay.forget_entity(entity.entity_id)

    def _is_sweep_due(self, compressed: Entity, horizon: int) -> bool:
        """Its garbage can wait until it is restored or deleted."""
        is_old = compressed.deadline_ms < stamp_wall_ms(horizon)
        return is_old or compressed.entity_id in self._overlay

    def _delete_expired(self, entity: Entity, horizon: int) -> None:
        drafts = _deleting_expired(entity, horizon)
        # After an outage of weeks, the horizon passes an entity before its writer can renew it.
        if drafts and self._state.expiry.has_expired(entity, self._state.heard_ms[self._region]):
            self._amending.queue(entity.entity_id, *drafts)

    def _end_runs(self, entity: Entity, neighbours: Collection[Vector], horizon: int) -> None:
        """End our runs that other regions have reset wholly, once our neighbours have the resets.

        One that got the end first would lose the counter before the write that has replaced it.
        Beyond the horizon nothing waits, because a neighbour may have lost its route to that log.
        """
        is_old = entity.newest is not None and entity.newest.stamp < horizon
        own = ("", self._region)
        steps = []
        for key, field in entity.fields.items():
            if not isinstance(field, Sum) or own not in field.slots or own in field.live():
                continue
            is_awaited = any(field.has_resets_beyond(vector, self._region) for vector in neighbours)
            if is_old or not is_awaited:
                steps.append(reset(key, field, self._region, field.slots[own][1:3]))
        if steps:
            self._amending.queue(entity.entity_id, Draft(0, steps))


def _deleting_expired(entity: Entity, horizon: int) -> list[Draft]:
    """Return a delete as of the deadline, once no renewal from before it can arrive any more."""
    is_deleted = entity.hidden_until >= 0 and not entity.exists
    if is_deleted or entity.deadline_ms >= stamp_wall_ms(horizon):
        return []
    return [Draft(pack_stamp(int(entity.deadline_ms)), [step("delete", "")])]
