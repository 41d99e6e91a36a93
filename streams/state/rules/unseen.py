"""Shows the review an entity as it was when a record was appended to our log. Pure.

An open transaction hides the records behind it, while other regions' changes go on being applied.
The hidden records had not seen those, and must not replace them. So before such a change its entity
is copied, and the copy gets the change only once our log is reviewed up to the high watermark of
that moment. Our own changes go to the entity and its copy at once, and are reviewed on the copy.

Where the copies are lost, `UnseenBeyond` remains, and timestamps decide.
"""

import math
from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from schemas.changes import StateChange
from schemas.ids import Version
from schemas.lifetimes import TTL
from streams.state.crdt.entity import Entity
from streams.state.crdt.outcomes import UnseenBeyond
from streams.state.crdt.partition import PartitionState
from streams.state.rules.overlay import Overlay, Seen, amended_part, seen_in
from streams.state.rules.scopes import WHOLE, Scope, unshare_written
from streams.state.rules.unapplied import Amendment, UnappliedSteps

KEPT_BYTES_MAX: Final = 32 << 20  # for one partition
_ENTRY_BYTES: Final = 1_000  # of a change or a copy, beside its texts and fields
_FIELD_BYTES: Final = 100


class Watermark(NamedTuple):
    """A moment at which our log had records that could not be reviewed yet.

    Attributes:
        end: Its high watermark. The records below it had not seen what is applied from now on.
        replica_offset: How far the replica topic was applied.
        vector: The version vector.
        is_replay: What follows may have arrived under an earlier owner, so append times decide.
    """

    end: int
    replica_offset: int
    vector: Mapping[str, int]
    is_replay: bool = False


class _Write(NamedTuple):
    change: StateChange
    version: Version
    merge_rules: int
    append_ms: int

    def apply_to(self, entity: Entity, vector: Mapping[str, int]) -> int | None:
        if TTL in self.change:
            return entity.apply_with_lifetime(self.change, self.version, vector, self.append_ms)
        return entity.apply(self.change, self.version, vector, self.merge_rules)


class _Arrival(NamedTuple):
    """Another region's change, with the previews of its amendments."""

    watermark: Watermark
    write: _Write
    previews: list[tuple[str, Amendment]]


class EarlierEntity:
    """The copy of an entity, and the other regions' changes that it lacks."""

    def __init__(
        self, stored: Entity, vector: Mapping[str, int], region: str, overlay: Overlay
    ) -> None:
        self.entity = stored.with_fields(stored.fields.fork())
        self.arrivals: deque[_Arrival] = deque()
        self._vector = dict(vector)
        self._region = region
        self._overlay = overlay
        self._previews: dict[str, UnappliedSteps] = {}
        for origin, steps in overlay.steps_of(stored.entity_id).items():
            if origin != region:
                for amendment in steps.amendments(vector.get(origin, 0)):
                    self._add_preview(origin, amendment)

    def view(self, scope: Scope = WHOLE) -> Entity:
        """As `Overlay.view`: with all of our amendments, and the previews that had arrived."""
        origins = list(self._previews.values())
        if own := self._overlay.steps_of(self.entity.entity_id).get(self._region):
            origins.append(own)
        return amended_part(self.entity, scope, origins, self._vector)

    def seen(self, scope: Scope) -> Seen:
        """As `Overlay.seen`."""
        return seen_in(scope, self._previews, self._vector)

    def apply(self, write: _Write) -> None:
        """Apply the next change of some region."""
        self._vector[write.version.region] = write.version.offset + 1
        write.apply_to(self.entity, self._vector)

    def advance(self, offset: int, append_ms: float = -math.inf) -> None:
        """Apply what had arrived when a record was appended to our log."""
        while self.arrivals:
            watermark, write, previews = self.arrivals[0]
            is_older = watermark.is_replay and write.append_ms <= append_ms
            if offset < watermark.end and not is_older:
                return
            self.arrivals.popleft()
            self.apply(write)
            for origin, amendment in previews:
                self._add_preview(origin, amendment)

    def _add_preview(self, origin: str, amendment: Amendment) -> None:
        self._previews.setdefault(origin, UnappliedSteps(origin)).add(amendment)


class Unseen:
    """The copies of one partition. While there is a watermark, it has the state's `Tracker`.

    Attributes:
        uncopied: What hidden records may not have seen, although no copy lacks it.
    """

    def __init__(self, region: str, state: PartitionState, overlay: Overlay) -> None:
        self.uncopied: UnseenBeyond | None = None
        self._region = region
        self._state = state
        self._overlay = overlay
        self._watermark: Watermark | None = None
        self._copies: dict[str, EarlierEntity] = {}
        self._kept: deque[tuple[Watermark, str, int]] = deque()  # each arrival's entity and bytes
        self._kept_bytes = 0

    @property
    def copied_end(self) -> int:
        """The records of our log before this offset need the copies."""
        return self._kept[-1][0].end if self._kept else 0

    @property
    def beyond(self) -> UnseenBeyond | None:
        """What the next owner has to know, who has no copies."""
        if not self._kept:
            return self.uncopied
        return UnseenBeyond(self.copied_end, self._kept[0][0].vector).widened(self.uncopied)

    def seen_replica_offset(self, applied_end: int) -> int:
        """Return up to where all hidden records had seen the replica topic."""
        return self._kept[0][0].replica_offset if self._kept else applied_end

    def begin(self, watermark: Watermark) -> None:
        """Keep the other regions' next changes from the records below a high watermark."""
        self._watermark = watermark
        self._state.tracker = self._apply
        self._overlay.on_added = self._note_preview

    def forget_before(self, offset: int) -> None:
        """Free what only the records before an offset of our log have needed."""
        if self.uncopied is not None and self.uncopied.end <= offset:
            self.uncopied = None
        while self._kept and self._kept[0][0].end <= offset:
            _, entity_id, size_bytes = self._kept.popleft()
            self._kept_bytes -= size_bytes
            copy = self._copies.get(entity_id)
            if copy and copy.arrivals and offset < copy.arrivals[-1].watermark.end:
                copy.advance(offset)
            else:
                self._copies.pop(entity_id, None)
        if self._watermark is not None and self._watermark.end <= offset and not self._kept:
            self._watermark = self._state.tracker = self._overlay.on_added = None

    def earlier(self, entity_id: str, offset: int) -> EarlierEntity | None:
        """Return an entity as of a record of our log; None if the stored one will do."""
        if copy := self._copies.get(entity_id):
            copy.advance(offset, self._state.heard_ms[self._region])
        return copy

    def may_have_missed(self, offset: int, newest: Version | None) -> bool:
        """Tell whether a record of our log may have been appended before a write arrived."""
        if self.uncopied is None or newest is None or newest.region == self._region:
            return False
        end, vector = self.uncopied
        return offset < end and newest.offset >= vector.get(newest.region, 0)

    def _apply(
        self, entity: Entity, change: StateChange, version: Version, merge_rules: int
    ) -> int | None:
        """See `Tracker`."""
        write = _Write(change, version, merge_rules, self._state.heard_ms[version.region])
        vector = self._state.entity_vector(entity.entity_id)
        if version.region != self._region:
            self._keep(entity, write, vector)
        if copy := self._copies.get(entity.entity_id):
            unshare_written(copy.entity, entity, change)
            if version.region == self._region:
                copy.apply(write)
        return write.apply_to(entity, vector)

    def _keep(self, entity: Entity, write: _Write, vector: Mapping[str, int]) -> None:
        assert self._watermark is not None, "only then is there a tracker"
        size_bytes = _ENTRY_BYTES + len(str(write.change))
        if entity.entity_id not in self._copies:
            before = {**vector, write.version.region: write.version.offset}
            copy = EarlierEntity(entity, before, self._region, self._overlay)
            self._copies[entity.entity_id] = copy
            size_bytes += _ENTRY_BYTES + len(entity.document or "")
            size_bytes += _FIELD_BYTES * len(entity.fields)
        self._copies[entity.entity_id].arrivals.append(_Arrival(self._watermark, write, []))
        self._kept.append((self._watermark, entity.entity_id, size_bytes))
        self._kept_bytes += size_bytes
        if self._kept_bytes > KEPT_BYTES_MAX:
            self.uncopied = self.beyond
            self._copies.clear()
            self._kept.clear()
            self._kept_bytes = 0

    def _note_preview(self, origin: str, amendment: Amendment) -> None:
        copy = self._copies.get(amendment.entity_id)
        if origin != self._region and copy and copy.arrivals:
            copy.arrivals[-1].previews.append((origin, amendment))
