"""What one region gives another of its entities, and what the other may conclude from that. Pure.

Rules belong to the region that wrote a change. So everything is decided for a key-space and an
origin together, and both ends compute it alike from the giver's `Terms`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import partial
from typing import NamedTuple

from connectors.ciphertext.clear_text import is_clear_change
from schemas.partitioning import key_space_of
from schemas.registry import Record
from schemas.state_records import changes_of
from streams.federation.gaps import Gaps
from streams.state.crdt.coverage import Coverage, Vector, only
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record
from streams.state.crdt.field_types import CausalField
from streams.state.crdt.merging import Excerpt, Proof
from streams.state.repair.filtering import clear_writes, filtered
from streams.state.repair.parcels import Label, Selection
from streams.state.repair.rulebook import Rulebook, Terms


class Origins(NamedTuple):
    """The origins of one key-space, by what becomes of their writes.

    Attributes:
        forbidden: The taker must not have them.
        lacking: It may, but the giver has gaps in them, or its own rules withhold them. Or
            they may have removed such writes, which leaves no trace at the giver.
        given: They are sent: all others, and what there is of those that the taker settles for.
        encrypted: Only their encrypted writes may leave them.
    """

    forbidden: frozenset[str]
    lacking: frozenset[str]
    given: frozenset[str]
    encrypted: frozenset[str]

    @property
    def is_private(self) -> bool:
        """Whether the giver may hold writes that the taker must not have."""
        return bool(self.forbidden or self.encrypted)


class Share:
    """Valid only if `Rulebook.unknown` finds nothing in the terms.

    Attributes:
        key_spaces: Those that rules concern, or did. All others are given whole.
        selected: The only ones that are wanted; all if empty.
        private: The origins of which nothing is given, in any key-space. Nothing is waived either,
            so their logs can follow later.
    """

    def __init__(
        self, book: Rulebook, terms: Terms, giver: str, taker: str, selection: Selection
    ) -> None:
        self._book = book
        self._terms = terms
        self._giver = giver
        self._taker = taker
        self._selection = selection
        self.selected = selection.key_spaces
        self.private = frozenset(terms.private) - {taker}
        self._shared = frozenset(terms.rules) - self.private
        self._once_encrypted = {name for gaps in terms.gaps.values() for name in gaps.clear_text}
        once_kept = (name for gaps in terms.gaps.values() for name in gaps.key_spaces)
        self._once_thinned = {name for gaps in terms.gaps.values() for name in gaps.thinned}
        names = sorted({*terms.restricted, *once_kept, *self._once_encrypted, *self._once_thinned})
        self.key_spaces = {name: self._origins(name) for name in names if selection.has(name)}

    @property
    def may_hide_writes(self) -> bool:
        """Whether a forbidden write may have replaced, at the giver, an allowed one."""
        return any(
            self._book.allows(origin, name, self._giver)
            for name, origins in self.key_spaces.items()
            if origins.given - {self._giver, self._taker}
            for origin in origins.forbidden
        )

    def better_origins(self, key_space: str) -> set[str]:
        """Return the origins that keep a write which a forbidden one may replace at the giver."""
        book, origins = self._book, self.key_spaces[key_space]
        return {
            origin
            for origin in origins.given.intersection(book.sharing)
            for forbidden in origins.forbidden
            if book.allows(forbidden, key_space, self._giver)
            if not book.allows(forbidden, key_space, origin)
        }

    def must_wait(self, entity: Entity, held: Coverage) -> bool:
        """Tell whether `filter` would drop a discard whose insert is still to reach the taker."""
        if not (self.key_spaces and entity.fields):
            return False
        name = key_space_of(entity.entity_id)
        origins = self.key_spaces.get(name)
        if origins is None or not origins.is_private or origins.given <= origins.encrypted:
            return False
        awaited = {
            origin
            for field in entity.fields.values()
            if isinstance(field, CausalField)
            for (member, origin), offset in field.pending_removals.items()
            if member and offset > held.of(name).get(origin, 0)
        }
        return any(self._book.allows(o, name, self._taker) for o in awaited & self._book.sharing)

    def lacks(self, key_space: str, origin: str) -> bool:
        """Tell whether the taker still needs another giver for an origin's writes."""
        is_lacking = key_space in self.key_spaces and origin in self.key_spaces[key_space].lacking
        return is_lacking and origin not in self._selection.settled.get(key_space, ())

    def includes(self, entity_id: str) -> bool:
        """Tell whether anything of an entity's key-space is given."""
        name = key_space_of(entity_id)
        origins = self.key_spaces.get(name)
        return self._selection.has(name) if origins is None else bool(origins.given)

    def filter(self, record: Record) -> Record | None:
        """Return what is given of an included entity: the same object if that is all of it."""
        origins = self.key_spaces.get(key_space_of(record["entity_id"]))
        if origins is None:
            return filtered(record, self._shared, (), is_private=False) if self.private else record
        return filtered(record, origins.given, origins.encrypted, is_private=origins.is_private)

    def gives_amendment(self, origin: str, event: bytes) -> bool:
        """Tell whether an unapplied amendment goes with its entity."""
        (change,) = changes_of(event, origin)[1]
        origins = self.key_spaces.get(key_space_of(change["entity_id"]))
        if origins is None:
            return origin not in self.private and self.includes(change["entity_id"])
        is_clear = origin in origins.encrypted and is_clear_change(change)
        return origin in origins.given and not is_clear

    def coverage(self, held: Coverage) -> Coverage:
        """Return which writes the taker gets of a bucket, from those that the giver has applied."""
        selected, held = self._selection.key_spaces, held.without(self.private)
        vectors: dict[str, Vector] = {name: held.of(name) for name in selected or held.key_spaces}
        for name, origins in self.key_spaces.items():
            vectors[name] = only(held.of(name), origins.given)
        return Coverage({} if selected else held.rest, vectors)

    def excerpt(self, label: Label) -> Excerpt:
        """Return how to join a parcel."""
        settled = self._selection.settled
        waived = {
            name: origins.forbidden.union(settled.get(name, ())) - {self._taker}
            for name, origins in self.key_spaces.items()
            if name not in label.postponed
        }
        thinned: Collection[str] = label.thinned
        if not all(gaps.is_exhaustive for gaps in self._terms.gaps.values()):
            thinned = self.key_spaces
        proof = partial(self._proof, {*thinned, *self._once_thinned}, bool(self._left_out(label)))
        return Excerpt(label.vectors, waived, proof)

    def gaps(self, label: Label, held: Iterable[Coverage], now_ms: int) -> dict[str, Gaps]:
        """Return what the taker may lack after a parcel, by origin.

        Args:
            label: Of the parcel.
            held: Which writes the taker has of its buckets, before they are joined.
            now_ms: The time.
        """
        lacked = defaultdict[str, Gaps](Gaps)

        def note(origin: str, gaps: Gaps) -> None:
            lacked[origin] = lacked[origin].join(gaps)

        for origin in self._left_out(label):
            note(origin, Gaps(is_left_out=True))
        if not self.key_spaces:
            return lacked
        note(self._giver, Gaps(thinned=label.thinned))
        for origin, gaps in self._terms.gaps.items():
            # These hold for a key-space, whoever wrote to it.
            shared = gaps.model_dump(include={"clear_text", "thinned", "is_exhaustive"})
            note(self._giver, Gaps(**shared))
            # What the giver has removed without a trace is now removed at the taker, too.
            if begun := sorted(gaps.since_ms.keys() & gaps.missed):
                note(origin, Gaps(since_ms={name: gaps.since_ms[name] for name in begun}))
        coverages = list(held)
        for name, origins in self.key_spaces.items():
            settled = self._selection.settled.get(name, ())
            for origin in settled:
                note(origin, Gaps(key_spaces=(name,)))
            may_be_replaced = name in label.thinned and bool(origins.forbidden)
            # Its removals of those origins' writes leave no trace, and another giver may have them.
            once_heard = (self._terms.gaps.get(origin, Gaps()) for origin in origins.lacking)
            may_have_removed = any(name in gaps.since_ms for gaps in once_heard)
            for origin in origins.given - {self._taker}:
                end = label.vectors.get(name, {}).get(origin, 0)
                is_new = any(coverage.of(name).get(origin, 0) < end for coverage in coverages)
                is_missed = name in self._terms.gaps.get(origin, Gaps()).missed
                is_lacking = is_missed or origin in settled
                is_owed = is_lacking and not self._book.is_lost(name, origin)
                if is_new and (may_be_replaced or may_have_removed or is_owed):
                    note(origin, Gaps.missing([name], now_ms))
        return lacked

    def _left_out(self, label: Label) -> set[str]:
        """Return the private origins whose writes may have replaced others, here or earlier."""
        earlier = {origin for origin, gaps in self._terms.gaps.items() if gaps.is_left_out}
        return earlier.union(self.private if label.has_private_writes else ()) - {self._taker}

    def _proof(
        self,
        thinned: Collection[str],
        is_all_thinned: bool,  # noqa: FBT001 - bound by `partial`
        ours: Entity,
        theirs: Entity,
        vector: Vector,
    ) -> Proof:
        name, whole = key_space_of(ours.entity_id), vector
        if (origins := self.key_spaces.get(name)) is not None:
            was_withheld = origins.encrypted or name in self._once_encrypted
            if was_withheld and clear_writes(entity_record(ours, {})):
                return Proof({}, {})
            whole = only(vector, origins.given - origins.lacking)
        if (
            is_all_thinned or name in thinned
        ):  # a write that we do not get may have replaced ours there
            return Proof({}, {} if theirs.is_empty else whole)
        return Proof(whole, whole)

    def _origins(self, name: str) -> Origins:
        book, gaps, origins = self._book, self._terms.gaps, self._shared
        allowed = frozenset(origin for origin in origins if book.allows(origin, name, self._taker))
        encrypted = frozenset(origin for origin in origins if book.needs_encryption(origin, name))
        if not book.allows(self._giver, name, self._taker):
            return Origins(origins - allowed, allowed, frozenset(), encrypted)
        kept = {origin for origin in origins if not book.allows(origin, name, self._giver)}
        lacking = allowed & kept.union(origin for origin in gaps if name in gaps[origin].key_spaces)
        settled = self._selection.settled.get(name, ())
        while removers := {
            origin
            for origin in allowed - lacking - {self._giver, self._taker}
            if any(book.allows(other, name, origin) for other in lacking.difference(settled))
        }:
            lacking |= removers
        given = allowed - lacking.difference(settled)
        return Origins(origins - allowed, lacking, given, encrypted)
