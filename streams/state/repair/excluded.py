"""Finds the entities with values that their origins' present rules keep from our region. Pure.

They came before a rule was tightened, or through a node that did not know it. A pass goes through
the buckets in short steps, so writes pay nothing for it.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from connectors.ciphertext.clear_text import is_clear_document
from schemas.partitioning import key_space_of
from schemas.registry import Record
from streams.security.gate import Setting
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record, load_entity
from streams.state.crdt.field_types import CausalField
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.repair.filtering import clear_writes, filtered
from streams.state.repair.rulebook import Rulebook

STEP_COST: Final = 50_000  # a skipped entity costs 1
OPENED_COST: Final = 20
PAUSE_S: Final = 5.0  # between passes
PAUSE_PER_COST_S: Final = 1 / 20_000


class Exclusion(NamedTuple):
    """The other regions whose writes to a key-space we must not hold, or only encrypted."""

    forbidden: frozenset[str]
    encrypted: frozenset[str]


class Holding(NamedTuple):
    """A kind of entities that we must not hold, with the origin's setting that says so."""

    key_space: str
    origin: str
    setting: Setting


def exclusions(book: Rulebook) -> dict[str, Exclusion]:
    """Return the key-spaces in which some origin's rules exclude our region."""
    others = book.rules.keys() - {book.region}
    found = {}
    for name in book.restricted:
        forbidden = frozenset(o for o in others if not book.allows(o, name, book.region))
        encrypted = frozenset(o for o in others - forbidden if book.needs_encryption(o, name))
        if forbidden or encrypted:
            found[name] = Exclusion(forbidden, encrypted)
    return found


class ExcludedScan:
    """Counts what a node must not hold, and drops it in the key-spaces `dropped`."""

    def __init__(self, dropped: Collection[str] = ()) -> None:
        self._dropped = dropped
        self._exclusions: Mapping[str, Exclusion] = {}
        self._found: dict[tuple[int, int], Counter[Holding]] = {}  # by partition and bucket
        self._left: list[tuple[int, int]] = []
        self._cost = 0
        self._due_s = 0.0

    def counts(self, partitions: Collection[int]) -> Counter[Holding]:
        """Return the entities of some partitions, as of the last look at each bucket."""
        found = (counts for (number, _), counts in self._found.items() if number in partitions)
        return sum(found, Counter())

    def step(
        self, excluded: Mapping[str, Exclusion], states: Mapping[int, PartitionState], now_s: float
    ) -> list[Entity]:
        """Go on with the pass, or begin one if it is due. Return the entities that lost values."""
        if excluded != self._exclusions:
            self._exclusions, self._found, self._left, self._due_s = excluded, {}, [], now_s
        if excluded and not self._left and now_s >= self._due_s:
            self._left = [(number, bucket) for number in states for bucket in range(BUCKET_COUNT)]
            self._cost = 0
        thinned: list[Entity] = []
        limit = self._cost + STEP_COST
        while self._left and self._cost < limit:
            number, bucket = self._left.pop()
            self._found.pop((number, bucket), None)
            if number in states:
                thinned += self._scan(states[number], bucket)
            self._due_s = now_s + PAUSE_S + self._cost * PAUSE_PER_COST_S
        return thinned

    def _scan(self, state: PartitionState, bucket: int) -> list[Entity]:
        entities, prefixes = state.buckets[bucket], tuple(self._exclusions)
        suspects = [entity for entity in entities if entity.entity_id.startswith(prefixes)]
        self._cost += len(entities) + OPENED_COST * len(suspects)
        counts, thinned = Counter[Holding](), []
        for entity in suspects:
            name = key_space_of(entity.entity_id)
            if (exclusion := self._exclusions.get(name)) is None:
                continue
            holdings = [*_holdings(entity.unpacked(), name, exclusion)]
            if holdings and name in self._dropped:
                thinned.append(_drop(state, entity, exclusion))
            else:
                counts.update(holdings)
        if thinned:
            state.drop_empty(bucket)
        if counts:
            self._found[state.partition, bucket] = counts
        return thinned


def _holdings(entity: Entity, key_space: str, exclusion: Exclusion) -> Iterator[Holding]:
    writers = _writers(entity)
    for origin in writers & exclusion.forbidden:
        yield Holding(key_space, origin, Setting.KEY_SPACES)
    if suspects := writers & exclusion.encrypted:
        if entity.fields:
            suspects &= {write.region for write in clear_writes(entity_record(entity, {}))}
        elif not is_clear_document(entity.document):
            return
        yield from (Holding(key_space, origin, Setting.CLEAR_TEXT) for origin in suspects)


def _writers(entity: Entity) -> set[str]:
    """Return the regions that have left a value, even one that a delete or a deadline hides."""
    version = None if entity.document is None else entity.version
    writers = set() if version is None else {version.region}
    for field in entity.fields.values():
        if isinstance(field, CausalField):
            writers.update(region for _, region in field.slots)
        elif not field.is_removed:
            writers.add(field.version.region)
    return writers


def _drop(state: PartitionState, entity: Entity, exclusion: Exclusion) -> Entity:
    """Drop values without a write, which would reach the origin and delete them there too."""
    record, allowed = entity_record(entity.unpacked(), {}), state.origins() - exclusion.forbidden
    scratch = PartitionState(state.partition, state.partition_count)
    if left := filtered(record, allowed, exclusion.encrypted, is_private=False):
        load_entity(scratch, left)
    if not scratch.entity(entity.entity_id).is_empty:
        load_entity(scratch, _removals(entity.unpacked()))
    return state.replace(scratch.entity(entity.entity_id))


def _removals(entity: Entity) -> Record:
    """Return an entity's delete and removed fields. They hide values that are not dropped."""
    bare = Entity(entity.entity_id, entity.bucket)
    if entity.document is None:
        bare.set_register(entity.version, None, 0)
    for key, field in entity.fields.items():
        if not isinstance(field, CausalField) and field.is_removed:
            bare.own_fields()[key] = field
    return entity_record(bare, {})
