"""The field types of merge rules 2. Pure.

========  ==================  =============================================================
type      written by          what readers see
========  ==================  =============================================================
value     set, remove         the last writer's value, unless an array or scalar is above it
sum       add                 the number beneath it, plus all adds that were not reset
members   insert, discard     the array beneath it and the inserted members, as a set
siblings  concurrent          a list of every value that nobody has replaced yet
base      an amendment        what a sum or set builds on, if nothing is beneath it
excluded  an amendment        members that were discarded from the array beneath a set
retired   an amendment        nothing: it hides the older fields of rules 1 at its path
lifetime  ttl_s               no entity, once nobody has written it for so long
========  ==================  =============================================================

Whatever regions collect at different times adds nothing to the fingerprint.

A reset names a region's running total and its count of adds. Only the furthest reset counts, so two
of them do not subtract twice.
"""

import json
import math
from collections.abc import Collection, Iterator, Mapping
from decimal import Context, Decimal
from itertools import chain
from typing import Any, Final, NamedTuple

from schemas.changes import FieldDelta
from schemas.patching import plain_value
from streams.state.crdt.field_types import (
    CausalField,
    Register,
    SlotKey,
    Write,
    member_text,
    sorted_members,
)
from streams.state.crdt.fields import LIFETIME, RETIRED

_EXACT: Final = Context(prec=1_000)  # holds any sum of doubles
_INTEGER_MAX: Final = 1 << 63

Number = int | float | Decimal


def exact_sum(*terms: Number) -> int | Decimal:
    """Add numbers as their decimal texts, so that subtracting a total leaves no remainder."""
    total: int | Decimal = 0
    for term in terms:
        if isinstance(total, int) and isinstance(term, int):
            total += term
        else:
            total = _EXACT.add(total, Decimal(repr(term)) if isinstance(term, float) else term)
    return total


def json_number(total: int | Decimal) -> int | float:
    """Return a sum as readers get it; a whole one has no fraction, which Go would refuse."""
    if isinstance(total, int) or (total == int(total) and abs(total) < _INTEGER_MAX):
        return int(total)
    nearest = float(total)
    return nearest if math.isfinite(nearest) else int(total)


class Value(Register):
    """The last write of a path. It replaces the older values at and below it.

    A void one takes the place of a refused write, and lets the document show through.
    """

    __slots__ = ()
    name = "value"
    merge_rules = 2

    @property
    def is_void(self) -> bool:  # type: ignore[override] # nobody sets it
        """Whether it is void, which is stored as a removal with a value."""
        return self.is_removed and self.value is not None


class Retired(Value):
    """See `Fields.is_retired`; always written as a removal."""

    __slots__ = ()
    name = RETIRED


class Contributions(CausalField):
    """A causal field whose slots hold a tuple that begins with the contribution's stamp."""

    __slots__ = ()
    merge_rules = 2

    def live(self) -> Collection[SlotKey]:
        """Return the contributions that count."""
        return self.slots

    def stamp_of(self, key: SlotKey) -> int:
        """Return the hybrid timestamp of a contribution."""
        stamp: int = self.slots[key].value[0]
        return stamp

    def remove_own(self, region: str) -> None:
        """Remove all that a region has contributed; only that region's log may say so."""
        for key in [key for key in self.slots if key[1] == region]:
            self._remove(key)


class Run(NamedTuple):
    """A region's adds since it last reset them itself.

    Attributes:
        name: The region, and the place of the first add in its log.
        add_count: Orders the states of a run.
        total: An integer, or decimal text.
    """

    name: str
    add_count: int
    total: int | str

    @property
    def amount(self) -> int | Decimal:
        """The total as a number."""
        return _amount(self.total)

    @property
    def region(self) -> str:
        """The region that has added."""
        return self.name.split("/")[0]

    @property
    def first_offset(self) -> int:
        """The offset of the first add in that region's log."""
        return int(self.name.split("/")[1])


class Sum(Contributions):
    """A counter that can be reset.

    The slot ("", region) has that region's run. Another region resets it by filling the slot
    (name of the run, resetting region) with the run as it had seen it. Readers subtract the longest
    of these, so two resets do not subtract twice, and later adds still count. A refused add is
    retracted by the slot ("name of the run#number of the add", region).
    """

    __slots__ = ()
    name = "sum"

    def run_of(self, region: str) -> Run | None:
        """Return a region's current run."""
        slot = self.slots.get(("", region))
        return None if slot is None else Run(*slot.value[1:])

    def add(self, amount: Number, write: Write, path: str, delta_index: int) -> None:
        """Add to the writer's run."""
        stamp, region, offset, index = version = write.version
        if (slot := self.slots.get(("", region))) is None:
            name, add_count, total = f"{region}/{offset}/{index}/{delta_index}", 0, 0
        else:
            last_stamp, name, add_count, total = slot.value
            stamp = max(stamp, last_stamp)  # a replayed add must not make the later ones look old
        self.version = max(self.version, version)
        summed = exact_sum(_amount(total), amount)
        text = summed if isinstance(summed, int) else str(summed)
        self.fill(("", region), (stamp, name, add_count + 1, text), write, path)

    def reset(self, region: str, seen: Run, offset: int, write: Write, path: str) -> None:
        """Subtract a region's adds up to the one at `offset`."""
        run, resetter = self.run_of(region), write.version.region
        if run == seen and region == resetter:
            self.remove_own(region)
        elif (run and run.name == seen.name) or offset >= write.vector.get(region, 0):
            earlier = self.slots.get((seen.name, resetter))
            if earlier is None or Run(*earlier.value[1:]) < seen:
                self.fill((seen.name, resetter), (offset, *seen), write, path)

    def has_resets_beyond(self, vector: Mapping[str, int], region: str) -> bool:
        """Tell whether a version vector lacks another region's reset of a region's run.

        Resets by regions that the vector does not list are ignored.
        """
        run = self.run_of(region)
        return any(
            slot.offset >= vector.get(resetter, math.inf)
            for (name, resetter), slot in self.slots.items()
            if run and name == run.name and resetter != region
        )

    def live_add_count(self, region: str) -> int:
        """Return how many of a region's last adds were neither reset nor retracted."""
        if (run := self.run_of(region)) is None:
            return 0
        taken = (Run(*s.value[1:]) for k, s in self.slots.items() if _run_name(k) == run.name)
        return run.add_count - max((part.add_count for part in taken), default=0)

    def has_last_adds(self, region: str, offsets: Collection[int]) -> bool:
        """Tell whether a region's last adds, given by their offsets, all count."""
        run = self.run_of(region)
        if run is None or len(offsets) > self.live_add_count(region):
            return False
        return run.first_offset <= min(offsets) and max(offsets) <= self.slots["", region].offset

    def retract(self, add: Run, write: Write, path: str) -> None:
        """Take back one add of the writer's run; `add` has its number and amount."""
        run = self.run_of(write.version.region)
        if run is not None and run.name == add.name:
            key = (f"{add.name}#{add.add_count}", write.version.region)
            self.fill(key, (-1, *add), write, path)

    def remove_own(self, region: str) -> None:
        """End a region's run, which makes its resets and retractions obsolete."""
        if run := self.run_of(region):
            for key in [key for key in self.slots if _run_name(key) == run.name]:
                self._remove(key)
            self._remove(("", region))

    def remove_obsolete(self, vector: Mapping[str, int]) -> None:
        """After a join, remove the resets of runs that have ended."""
        for key, slot in [item for item in self.slots.items() if item[0][0]]:
            region = key[0].partition("/")[0]
            run = self.run_of(region)
            if slot.value[0] < vector.get(region, 0) and (
                run is None or run.name != _run_name(key)
            ):
                self._remove(key)

    def live(self) -> Collection[SlotKey]:
        """See `Contributions`."""
        for member, _ in self.slots:
            if member:
                return [("", region) for region, _ in self._live_runs()]
        return self.slots  # nothing was reset or retracted

    def read(self) -> int | Decimal:
        """Return the exact sum of the adds that count."""
        total = 0
        for (member, _), slot in self.slots.items():
            if member or not isinstance(amount := slot.value[-1], int):
                return exact_sum(*(term for _, terms in self._live_runs() for term in terms))
            total += amount
        return total

    def _live_runs(self) -> Iterator[tuple[str, list[int | Decimal]]]:
        """Yield each region of which adds count, with terms that sum to them."""
        for (member, region), slot in self.slots.items():
            if not member:
                run = Run(*slot.value[1:])
                parts = {
                    k: Run(*s.value[1:]) for k, s in self.slots.items() if _run_name(k) == run.name
                }
                resets = (part for key, part in parts.items() if key[0] == run.name)
                reset = max(resets, default=Run(run.name, 0, 0))
                retracted = [
                    part
                    for key, part in parts.items()
                    if key[0] != run.name and part.add_count > reset.add_count
                ]
                if reset.add_count + len(retracted) < run.add_count:
                    yield region, [run.amount, *(_negated(p.amount) for p in (reset, *retracted))]


def _amount(total: int | str) -> int | Decimal:
    return total if isinstance(total, int) else Decimal(total)


def _run_name(key: SlotKey) -> str:
    return key[0].partition("#")[0]


def _negated(number: int | Decimal) -> int | Decimal:
    return -number if isinstance(number, int) else number.copy_negate()


class Members(Contributions):
    """An add-wins set. Every operation also fills the empty member, which says that it is a set."""

    __slots__ = ()
    name = "members"

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        member, stamped = member_text(plain_value(delta["value"])), (write.version.stamp,)
        self._contribute("", write, delta["path"], stamped)
        if delta["operation"] == "discard":
            self._remove_seen((member,), write, member)
        else:
            self._contribute(member, write, delta["path"], stamped)

    def texts(self) -> set[str]:
        """Return the members as JSON text."""
        return {member for member, _ in self.slots if member}

    def texts_with(self, others: Collection[str]) -> Collection[str]:
        """Return `texts` and others, once each. In this order they sort faster than in a set's."""
        own = [member for member, _ in self.slots if member]
        may_repeat = bool(others) or len(self.regions) > 1
        return dict.fromkeys(chain(own, others)) if may_repeat else own

    def read(self) -> list[Any]:
        """Return the members in the order of their JSON text."""
        return sorted_members(self.texts())


class Siblings(Members):
    """A multi-value register."""

    __slots__ = ()
    name = "siblings"

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        self._remove_seen(self.texts(), write, "")
        member = member_text(plain_value(delta["value"]))
        self._contribute(member, write, delta["path"], (write.version.stamp,))


class Excluded(Members):
    """The members that a set does not take from the array beneath it."""

    __slots__ = ()
    name = "excluded"


class Base(Contributions):
    """A value that stands in for an absent one. Of several regions' values, the newest counts."""

    __slots__ = ()
    name = "base"

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        text = member_text(plain_value(delta["value"]))
        self._contribute("", write, delta["path"], (write.version.stamp, text))

    def read(self) -> Any:
        """Return a fresh JSON value; None without one."""
        values = [slot.value for slot in self.slots.values()]
        return json.loads(max(values)[1]) if values else None


class Lifetime(Contributions):
    """An entity's `ttl_s`; the newest counts.

    Each value has its own slot, so that a refused change can be undone. An amendment removes the
    values that a new one replaces.
    """

    __slots__ = ()
    name = LIFETIME[1]

    @staticmethod
    def member_of(ttl_s: float | None) -> str:
        """Return the name of a value's slots."""
        return "null" if ttl_s is None else repr(float(ttl_s))

    def write(self, ttl_s: float | None, stamp: int, write: Write) -> int:
        """Count a lifetime from a stamp, and return what that adds to the fingerprint."""
        before, member = self.hash, self.member_of(ttl_s)
        self.version = max(self.version, write.version)
        self._contribute(member, write, "", (stamp, ttl_s))
        return self.hash - before

    def differs_from(self, ttl_s: float | None) -> bool:
        """Tell whether it holds any other value."""
        member = self.member_of(ttl_s)
        return any(key[0] != member for key in self.slots)

    def newest(self) -> tuple[int, float | None]:
        """Return the stamp and the value that count."""
        ranked = [(s.value[0], key[1], s[1:3], s.value) for key, s in self.slots.items()]
        return max(ranked)[-1] if ranked else (0, None)

    def read(self) -> float | None:
        """Return the seconds; None if the entity does not expire."""
        return self.newest()[1]
