"""Decides a request against the entities and receipts as they are now. It never waits."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from schemas.changes import ROW_TYPE, are_overwrites
from schemas.clocks import pack_stamp
from schemas.errors import ConflictError, PartitionNotHeldError
from schemas.field_writes import needs_seen
from schemas.ids import Dot
from schemas.lifetimes import TTL
from schemas.tokens import write_token
from schemas.written_changes import Written
from streams.state.crdt.field_types import member_text
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.rules.steps import UNWRITTEN
from streams.state.rules.trial import Trial
from streams.state.writes.conditions import check_condition
from streams.state.writes.repeats import KeyedChanges, RecordPlan
from streams.state.writes.requests import Change, Failed, Outcomes, WriteRequest
from streams.state.writes.tokens import unmet_token_error


class _Slot(NamedTuple):
    entity_id: str
    path: str
    member: str


@dataclass(slots=True)
class Decision:
    """What to append for a request. Changes go by their indexes in it.

    Attributes:
        owned: The partitions that it was decided on, by number.
        repeated: The outcomes of the changes that an earlier attempt has stored.
        effective: What to write for the others.
        fenced: With a key or condition, the records for each partition's fenced writer.
        ownerless: The changes whose partitions this node does not own.
        awaited: The partitions whose reviews the answer has to wait for.
        is_rewritten: Something is written in another form, which depends on the entity's value.
        amendment_bytes: By entity, about the size of the amendments that will follow.
    """

    owned: Mapping[int, OwnedPartition]
    repeated: Outcomes = field(default_factory=dict)
    effective: dict[int, Written] = field(default_factory=dict)
    fenced: dict[OwnedPartition, list[RecordPlan]] = field(default_factory=dict)
    ownerless: set[int] = field(default_factory=set)
    awaited: set[OwnedPartition] = field(default_factory=set)
    is_rewritten: bool = False
    amendment_bytes: dict[str, int] = field(default_factory=dict)


class Decider:
    """Decides one request, as often as it is asked to.

    Attributes:
        owned: The request's partitions that this node owns, by number.

    Raises:
        PartitionNotHeldError: The request has a key or condition, and that is not all of them.
    """

    def __init__(self, request: WriteRequest, partitions: PartitionManager) -> None:
        self._request = request
        self._view = partitions.view
        self._cipher = partitions.context.encryption
        changes, guards, _ = request
        self.owned = owned_of(partitions, changes)
        by_partition: defaultdict[OwnedPartition, dict[int, Change]] = defaultdict(dict)
        for index, change in enumerate(changes if guards.needs_owner else ()):
            by_partition[partitions.get(change.partition)][index] = change
        self._keyed = {
            partition: KeyedChanges(guards.key, own)
            for partition, own in by_partition.items()
            if guards.key
        }

    def lacking_receipts(self) -> list[OwnedPartition]:
        """Return the partitions whose logs may hold an earlier attempt that is not applied."""
        return [
            partition
            for partition, keyed in self._keyed.items()
            if not partition.has_settled or keyed.may_be_unapplied(partition.receipts)
        ]

    def decide(self) -> Decision:
        """Return what to append, or raise the `DwcpError` that refuses the whole request."""
        decision = Decision(self.owned)
        changes, guards, _ = self._request
        for partition, keyed in self._keyed.items():
            self._find_repeats(decision, partition, keyed)
        if guards.is_conditional and not decision.repeated:
            (change,) = changes
            partition = self.owned[change.partition]
            self._require_token(change, partition)
            check_condition(guards, partition.entity(change.entity_id), change)
            decision.fenced.setdefault(partition, [RecordPlan([0])])
        new = {index: one for index, one in enumerate(changes) if index not in decision.repeated}
        self._try_all(decision, new)
        if len(new) > 1:
            self._widen_tokens(decision.effective)
        return decision

    def _find_repeats(
        self, decision: Decision, partition: OwnedPartition, keyed: KeyedChanges
    ) -> None:
        originals = keyed.originals(partition.receipts)
        for index, (receipt, change_index) in originals.items():
            place = Dot(self._view.region, partition.number, receipt.offset, change_index)
            refusal = receipt.refusal(change_index)
            decision.repeated[index] = place if refusal is None else Failed(refusal)
        if records := keyed.records(originals):
            partition.receipts.require_room(partition.number)
            decision.fenced[partition] = records

    def _try_all(self, decision: Decision, changes: Mapping[int, Change]) -> None:
        last_indexes = {change.entity_id: index for index, change in changes.items()}
        trials: dict[str, Trial] = {}
        for index, change in changes.items():
            entity_id = change.entity_id
            if (partition := self.owned.get(change.partition)) is None:
                _check_without_owner(change)
                decision.effective[index] = change.written
                decision.ownerless.add(index)
                continue
            _check_row(change, partition)
            if entity_id not in trials:
                trials[entity_id] = self._trial(partition, entity_id)
            trial = trials[entity_id]
            is_last = index == last_indexes[entity_id]
            try:
                written = trial.run(change.written, change.content, is_last=is_last)
            except ConflictError:
                self._require_token(change, partition)
                raise
            decision.is_rewritten |= written is not change.written
            decision.effective[index] = self._with_seen(written, change, partition)
            if change.is_patch and trial.amendment_bytes:
                decision.amendment_bytes[entity_id] = trial.amendment_bytes
            if change.is_patch or trial.amendment_bytes:
                decision.awaited.add(partition)

    def _require_token(self, change: Change, partition: OwnedPartition) -> None:
        """No condition or refusal rests on less than the writer has seen."""
        origin = change.lacking_origin(self._view.region, partition.state.vector)
        if origin:
            raise unmet_token_error(self._view, origin, partition.number)

    def _widen_tokens(self, effective: dict[int, Written]) -> None:
        """Let a change replace what its own request has written before it, after the token."""
        contributed: set[_Slot] = set()
        for index, written in effective.items():
            change = self._request.changes[index]
            if change.seen and not contributed.isdisjoint(_slots(written, "discard")):
                seen = {**change.seen, self._view.region: UNWRITTEN}
                effective[index] = written | {"token": write_token({change.partition: seen})}
            contributed.update(_slots(written, "insert"))

    def _trial(self, partition: OwnedPartition, entity_id: str) -> Trial:
        stamp = pack_stamp(int(self._view.staleness.now_ms(partition.number)))
        entity = partition.entity(entity_id)
        return Trial(entity, partition.state, self._view.region, stamp, self._cipher)

    def _with_seen(self, written: Written, change: Change, partition: OwnedPartition) -> Written:
        """Without a token, a discard or concurrent write replaces all that the region has."""
        if change.seen is not None or written.keys().isdisjoint({"discard", "concurrent"}):
            return written
        others = dict(partition.state.vector)
        others.pop(self._view.region, None)  # which stands for all that was written here
        return written | {"token": write_token({partition.number: others})}


def owned_of(partitions: PartitionManager, changes: Iterable[Change]) -> dict[int, OwnedPartition]:
    """Return the active partitions of some changes, by number."""
    owned = {}
    for change in changes:
        try:
            owned[change.partition] = partitions.get(change.partition)
        except PartitionNotHeldError:
            continue
    return owned


def _slots(written: Written, set_operation: Literal["insert", "discard"]) -> Iterator[_Slot]:
    """Yield the concurrent fields that a change writes, and the members of one operation."""
    for path in written.get("concurrent", ()):
        yield _Slot(written["entity"], path, "")
    for path, members in written.get(set_operation, {}).items():
        yield from (_Slot(written["entity"], path, member_text(member)) for member in members)


def _check_row(change: Change, partition: OwnedPartition) -> None:
    """Raise `ConflictError` for what would outlast the later records of a shared table's row."""
    if change.written.get(TTL) is None and are_overwrites(change.content.deltas):
        return
    entity = partition.state.entities.get(change.entity_id)
    if entity is not None and entity.entity_type.startswith(ROW_TYPE):
        cause = (
            "it is a shared table's row, whose later records could not replace a lifetime, "
            "counter or set: write the whole row, or plain values"
        )
        raise ConflictError(cause).logged_as(cause)


def _check_without_owner(change: Change) -> None:
    """Raise `PartitionNotHeldError` unless a change can be written without knowing its entity."""
    no_owner = f"partition {change.partition} has no reachable owner: try again"
    if TTL in change.written:
        raise PartitionNotHeldError(f"{TTL} needs a review, and {no_owner}")
    for path in change.indexed_paths:
        raise PartitionNotHeldError(f"path = {path!r:.200} may lead into an array, and {no_owner}")
    if change.seen is None and needs_seen(change.content.deltas):
        raise PartitionNotHeldError(
            f"the version of partition {change.partition} is unavailable: send a token, or try "
            "again"
        )
