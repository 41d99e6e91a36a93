"""The amendments of one partition, from the review of a change until they are applied. Pure.

Some changes would give a result that their writer does not expect. The origin applies them all the
same, and appends an *amendment* that puts the result right. That takes effect where it stands in
the log, in the origin too, so state remains a function of the logs. Until then it is in the
*overlay*, through which reviews and readers see the entity.

For example, `/name` holds "web", and a producer's patch at offset 7 adds 1 to it:

==================  ===============================================================================
call                what happens
==================  ===============================================================================
`review`            The add does not fit a string. It is applied, and an amendment that undoes it
                    is queued. The overlay has that at once, so readers still get "web"
`take_refusals`     The owner writes the dead letter
`take`              The owner appends the amendment, say at offset 9. `reviewed_end` may pass 7
`forget_applied`    Offset 9 is applied, and leaves the overlay
==================  ===============================================================================

A change at offset 8 is reviewed as if offset 9 had been applied already.

The amendment that undoes a refused change can leave a trace:

- The change still renews a lifetime, and gives its type to an entity that had none.
- An array or set of over 900,000 bytes that it overwrote is not restored.
- A counter that it overwrote gets its initial value back, even if a concurrent put removed that.

If a region is evicted between a change and its amendment, the amendment's values stay until the
entity is dropped.
"""

import contextlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from schemas.amendments import CORRECTION_ID, Undo, step
from schemas.changes import LATE, LATE_BLIND, StateChange, is_rerouted, only_overwrites
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import ConflictError, EventError
from schemas.event_times import is_timed
from schemas.ids import Version
from schemas.lifetimes import TTL
from streams.state.crdt.entity import Entity
from streams.state.crdt.fields import LIFETIME
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.rules2 import in_order
from streams.state.rules.corrections import UNUSED_PATH, Corrections
from streams.state.rules.excerpts import Cipher, Excerpts
from streams.state.rules.newer_writes import marked
from streams.state.rules.overlay import Overlay, Seen
from streams.state.rules.overtaking import BY_STAMP, IN_LOG, ChangeOrder, place_copy
from streams.state.rules.patch_review import PatchReview, Sight
from streams.state.rules.recent_writes import RecentWrites
from streams.state.rules.reinstating import Reinstatement
from streams.state.rules.review import DocumentReview
from streams.state.rules.scopes import WHOLE, Scope, View
from streams.state.rules.screening import is_self_sufficient
from streams.state.rules.steps import UNWRITTEN, Draft, clearing_leftovers, orphan_resets
from streams.state.rules.unapplied import Amendment
from streams.state.rules.unseen import Unseen

SEARCHED_FIELDS_MAX: Final = 256  # after each merge; a larger entity waits for the sweep


class Refusal(NamedTuple):
    """A change that needs a dead letter."""

    change: StateChange
    version: Version
    error: ConflictError


class Amending:
    """Reviews our region's changes of a partition; see `Reviewer`.

    Attributes:
        converted_ms: While a converted record is applied, its append time; else None.
        original_offset: Likewise, the offset of its original.
        unwritten_bytes: About the size of what `take` would return.
        overlay: Has our amendments until they are applied. Reviews see all that it has.
        unseen: Keeps from a review what has arrived after its change was appended.
        recent: Tells the review of a rerouted change which writes have overtaken it.
    """

    def __init__(self, region: str, state: PartitionState, cipher: Cipher | None = None) -> None:
        self.converted_ms: int | None = None
        self.original_offset: int | None = None
        self.unwritten_bytes = 0
        self.overlay = Overlay(state)
        self.unseen = Unseen(region, state, self.overlay)
        self.recent = RecentWrites()
        self.corrections = Corrections(region)
        self._region = region
        self._state = state
        self._cipher = cipher
        self._unwritten: list[Amendment] = []
        self._refusals: list[Refusal] = []

    @property
    def has_unapplied(self) -> bool:
        """Whether some amendments are not applied yet, as of the last `forget_applied`."""
        return self.overlay.has_origin(self._region)

    @property
    def reviewed_end(self) -> int:
        """The records of our log before this offset have no amendments left to `take`."""
        if self._unwritten:
            return self._unwritten[0].change_offset
        return self._state.vector.get(self._region, 0)

    def review(
        self, entity: Entity, change: StateChange, version: Version, apply: Callable[[], int | None]
    ) -> int | None:
        """Apply a change by calling `apply` once, and queue the amendment that it needs.

        1. Find the entity as the change's writer could have known it.
        2. Most changes are right by themselves. Apply such a one, and return.
        3. Otherwise work out what the change means for that entity, or why it does not fit.
        4. Apply it.
        5. Queue what takes the entity from there to the meant result, or back.

        Returns:
            The result of `apply`.
        """
        if change["change_id"] == CORRECTION_ID:
            return self.corrections.apply_correction(entity, change, version, apply)

        # 1. With our pending amendments, and without what has arrived since it was appended.
        before = entity
        offset = version.offset if self.original_offset is None else self.original_offset
        earlier = self.unseen.earlier(entity.entity_id, offset)
        view = earlier.view if earlier else partial(self.overlay.view, entity)
        if earlier or (self.overlay.origins and entity.entity_id in self.overlay):
            deltas = in_order(change["deltas"])
            before = view(Scope.of(deltas) if deltas else WHOLE)
        is_put = change["operation"] == "put"
        if is_put and before.document is None and TTL not in change:
            self._end_unseen_lifetimes(before, version)

        # 2. A put over an expired entity and an overtaken copy are never right by themselves.
        has_expired = (
            is_put
            and LIFETIME in before.fields
            and self._has_expired(self.view(entity), change, version)
        )
        order = self._place_copy(view, change, version) if is_rerouted(change) else None
        is_doubtful = has_expired or (order is not None and order.refusal is not None)
        is_sufficient = not is_doubtful and is_self_sufficient(before, change, version)
        if is_sufficient or _is_hidden_event(before, change, version):
            return apply()

        # 3. The review has to look at the entity before the change has touched it.
        order = order or self._place(before, change, version, offset)
        review: DocumentReview | PatchReview
        if change["operation"] == "patch":
            review = self._begin_patch(before, view, change, version, order)
        else:
            review = DocumentReview(before, change, version, order, has_expired=has_expired)

        # 4. Also a refused one, because other regions apply every record of our log.
        if review.refusal is None:
            added = apply()
        else:
            added = self.corrections.apply_refused(entity, version, apply)

        # 5. An undo says what we had seen, so that it spares other regions' later writes.
        draft = _amendment(review, change, view)
        if review.refusal is not None:
            seen = earlier.seen if earlier else partial(self.overlay.seen, entity, self._region)
            self._refuse(Refusal(change, version, review.refusal), draft, seen(review.scope))
        elif draft:
            self.queue(entity.entity_id, draft)
        if earlier:
            self.note_merged([entity])
        return added

    def view(self, entity: Entity) -> Entity:
        """Return an entity as it will be once all amendments are applied; do not change it."""
        return self.overlay.view(entity)

    def note_merged(self, entities: Iterable[Entity]) -> None:
        """Amend what other regions' writes have left behind of our earlier amendments."""
        for entity in dict.fromkeys(entities):
            if entity.fields.may_have_garbage and len(entity.fields) <= SEARCHED_FIELDS_MAX:
                self.reset_orphans(entity)

    def reset_orphans(self, entity: Entity) -> None:
        """Do that for one entity, whatever its size."""
        if steps := orphan_resets(self.view(entity), self._region):
            self.queue(entity.entity_id, Draft(0, steps))

    def reinstate(self, entity: Entity, origin: str, amendment: Amendment, undo: Undo) -> None:
        """Save our values from another region's refused change, before that is applied."""
        version = Version(amendment.draft.stamp, origin, amendment.offset, 0)
        reinstatement = Reinstatement(self._region, Seen(undo.seen, undo.previewed), version)
        view = partial(self.overlay.view, entity)
        excerpts = Excerpts(entity.entity_id, self._cipher)
        if draft := reinstatement.amendment(view, amendment.draft.steps, excerpts):
            self._queue_all(entity.entity_id, [draft])

    def queue(self, entity_id: str, *drafts: Draft) -> None:
        """Take amendments that undo nothing."""
        self._queue_all(entity_id, drafts)

    def take(self) -> list[Amendment]:
        """Return what is to be written. Set each one's offset afterwards, to -1 if it is lost."""
        amendments, self._unwritten, self.unwritten_bytes = self._unwritten, [], 0
        return amendments

    def take_refusals(self) -> list[Refusal]:
        """Return the changes that were refused since the last call."""
        refusals, self._refusals = self._refusals, []
        return refusals

    def expect_stored(self, event: bytes, offset: int) -> None:
        """Take into account an amendment that an earlier owner has written."""
        with contextlib.suppress(EventError):  # it becomes a dead letter
            self.overlay.add(self._region, Amendment.decode(event, self._region, offset))

    def forget_applied(self) -> None:
        """Free the amendments that their logs are applied past."""
        self.overlay.forget_applied()

    def _place(
        self, before: Entity, change: StateChange, version: Version, offset: int
    ) -> ChangeOrder:
        if self.unseen.may_have_missed(offset, before.newest):
            return BY_STAMP
        return BY_STAMP if self._is_late(before, change, version) else IN_LOG

    def _place_copy(self, view: View, change: StateChange, version: Version) -> ChangeOrder:
        later = self.recent.later_than(version, stamp_wall_ms(version.stamp))
        excerpts = Excerpts(change["entity_id"], self._cipher)
        return place_copy(view, change, version, later, excerpts)

    def _begin_patch(
        self,
        before: Entity,
        view: View,
        change: StateChange,
        version: Version,
        order: ChangeOrder,
    ) -> PatchReview:
        if before.hidden_until >= 0 and version.stamp > before.hidden_until:
            self._queue_all(before.entity_id, clearing_leftovers(view(WHOLE)))
        sight = self._sight(before, change)
        return PatchReview(view, change, version, self._cipher, order=order, sight=sight)

    def _sight(self, entity: Entity, change: StateChange) -> Sight:
        seen = {position["region"]: position["offset"] for position in change.get("seen") or ()}
        others = seen.keys() - {self._region}
        is_own_added = self.converted_ms is not None or change["change_id"].endswith(LATE_BLIND)
        if not (others if is_own_added else seen):
            return Sight.BLIND
        applied = self._state.entity_vector(entity.entity_id)
        is_ahead = any(seen[region] > applied.get(region, 0) for region in others)
        return Sight.AHEAD if is_ahead else Sight.APPLIED

    def _refuse(self, refusal: Refusal, draft: Draft | None, seen: Seen) -> None:
        self._refusals.append(refusal)
        entity_id = refusal.change["entity_id"]
        version = refusal.version
        self.recent.forget_refused(entity_id, version)
        if entity_type := self.corrections.replaced_type(entity_id, version):
            draft = draft or Draft(version.stamp, [step("void", UNUSED_PATH)])  # carries the type
        if draft:
            undo = Undo(version.change_index, seen.vector, entity_type, seen.previewed)
            self._queue_all(entity_id, [draft], undo)

    def _queue_all(self, entity_id: str, drafts: Iterable[Draft], undo: Undo | None = None) -> None:
        # The record under review, or for a sweep the last one.
        change_offset = max(0, self._state.vector.get(self._region, 0) - 1)
        for draft in drafts:
            for part, size_bytes in draft.split():
                self._unwritten.append(Amendment(entity_id, part, UNWRITTEN, change_offset, undo))
                self.overlay.add(self._region, self._unwritten[-1])
                self.unwritten_bytes += size_bytes

    def _end_unseen_lifetimes(self, entity: Entity, version: Version) -> None:
        """Before a put of a deleted entity: the delete could reset only what had arrived."""
        if entity.version is not None and not entity.exists and self._state.expiry.peers():
            stamp = min(version.stamp, pack_stamp(self._append_ms(version)))
            self.queue(entity.entity_id, self.corrections.end_lifetimes(entity.entity_id, stamp))

    def _has_expired(self, entity: Entity, change: StateChange, version: Version) -> bool:
        """Tell whether an entity was expired, and not just unheard, when a change was written."""
        is_resent = self.converted_ms is not None or change["change_id"].endswith(LATE)
        written_ms = stamp_wall_ms(version.stamp) if is_resent else self._append_ms(version)
        return self._state.expiry.has_expired(entity, written_ms)

    def _append_ms(self, version: Version) -> int:
        """Return the broker's time of the change under review; a trial has only its stamp."""
        if version.offset < self._state.vector.get(self._region, 0):
            return self._state.heard_ms[self._region]
        return stamp_wall_ms(version.stamp)

    def _is_late(self, entity: Entity, change: StateChange, version: Version) -> bool:
        """Tell whether the change was written before some that stand ahead of it in the log."""
        newest = entity.newest
        if is_timed(change):
            return True
        if self.converted_ms is None or newest is None or newest.region != self._region:
            return change["change_id"].endswith(LATE)
        return stamp_wall_ms(version.stamp) < stamp_wall_ms(newest.stamp) <= self.converted_ms


def _amendment(
    review: DocumentReview | PatchReview, change: StateChange, view: View
) -> Draft | None:
    draft = review.amendment(view(review.scope))
    is_restamped = not review.is_late or review.refusal is not None
    if draft and is_restamped and is_rerouted(change):
        return marked(draft)
    return draft


def _is_hidden_event(entity: Entity, change: StateChange, version: Version) -> bool:
    """Tell whether a later put or a tombstone hides all of a timed patch.

    That is no reason to refuse it. After a tombstone, an earlier event's put may yet arrive.
    """
    if not is_timed(change) or change["operation"] != "patch":
        return False
    if TTL in change and (entity.exists or not change["deltas"]):  # a renewal needs its review
        return False
    if entity.version is None or not only_overwrites(change):
        return False
    return version < entity.version or version.stamp <= entity.hidden_until
