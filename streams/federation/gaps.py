"""What residency rules have kept from a region, and what it tells its neighbours of that. Pure.

A withheld change leaves a gap that names no key-space, and its offset is never read again. So a
region suspects every key-space that a rule may have withheld, until a refill proves it whole.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, TypeVar

from pydantic import BaseModel, ConfigDict

from streams.federation.directory import Directory, RegionEntry

KeyT = TypeVar("KeyT")

TIME_STEP_MS: Final = 5_000  # so that a stream of gaps is not stored one by one


class Gaps(BaseModel):
    """What a region may lack of one origin's log, although its version vector covers it.

    A gap in a record does not name its key-space. So these are noted from the rules, and only grow.

    Attributes:
        key_spaces: Those that were kept from the region at some time.
        clear_text: Those of which only unencrypted changes were.
        thinned: Those that a state transfer has brought with a `Label.thinned`.
        missed: Those that need a refill once the region may hold them.
        is_exhaustive: False if the region ran a release that did not note them.
        since_ms: By key-space, when a rule began to withhold it from a region that lacked nothing.
        until_ms: By key-space, the append time after which the origin's log has no such gap.
        refilled_ms: By key-space and partition, the `until_ms` that a refill has proved mended.
        is_left_out: A state transfer came without its writes, because it has stopped replicating.
        has_left_writes: It has stopped replicating, and the region holds earlier writes of it.
        is_given_up: It is evicted, and an operator has accepted what is missing.
    """

    model_config = ConfigDict(frozen=True)

    key_spaces: tuple[str, ...] = ()
    clear_text: tuple[str, ...] = ()
    thinned: tuple[str, ...] = ()
    missed: tuple[str, ...] = ()
    is_exhaustive: bool = True
    since_ms: dict[str, int] = {}
    until_ms: dict[str, int] = {}
    refilled_ms: dict[str, dict[int, int]] = {}
    is_left_out: bool = False
    has_left_writes: bool = False
    is_given_up: bool = False

    @classmethod
    def missing(cls, key_spaces: Collection[str], time_ms: int) -> "Gaps":
        """Return gaps in some key-spaces up to a time, which is rounded up."""
        until_ms = time_ms + -time_ms % TIME_STEP_MS
        return cls(missed=tuple(key_spaces), until_ms=dict.fromkeys(key_spaces, until_ms))

    def join(self, other: "Gaps") -> "Gaps":
        """Return the gaps of both."""
        refilled_ms = {
            name: _latest(self.refilled_ms.get(name, {}), other.refilled_ms.get(name, {}))
            for name in sorted({*self.refilled_ms, *other.refilled_ms})
        }
        return Gaps(
            key_spaces=tuple(sorted({*self.key_spaces, *other.key_spaces})),
            clear_text=tuple(sorted({*self.clear_text, *other.clear_text})),
            thinned=tuple(sorted({*self.thinned, *other.thinned})),
            missed=tuple(sorted({*self.missed, *other.missed})),
            is_exhaustive=self.is_exhaustive and other.is_exhaustive,
            since_ms=_latest(self.since_ms, other.since_ms),
            until_ms=_latest(self.until_ms, other.until_ms),
            refilled_ms=refilled_ms,
            is_left_out=self.is_left_out or other.is_left_out,
            has_left_writes=self.has_left_writes or other.has_left_writes,
            is_given_up=self.is_given_up or other.is_given_up,
        )

    def is_refilled(self, key_space: str, partition: int) -> bool:
        """Tell whether no gap was noted since the last refill began."""
        refilled_ms = self.refilled_ms.get(key_space, {}).get(partition)
        return refilled_ms is not None and refilled_ms >= self.until_ms.get(key_space, 0)

    def is_mended(self, key_space: str) -> bool:
        """Tell whether a key-space had no gap, or none is left in the partitions once refilled."""
        partitions = self.refilled_ms.get(key_space, {})
        if not partitions:
            return key_space not in self.missed
        return all(self.is_refilled(key_space, number) for number in partitions)

    def left_in(self, partition: int) -> "Gaps":
        """Return what a partition's entities may still lack, as a taker has to know it."""

        def unmended(names: Iterable[str]) -> tuple[str, ...]:
            return tuple(name for name in names if not self.is_refilled(name, partition))

        return Gaps(
            key_spaces=unmended(self.key_spaces),
            clear_text=self.clear_text,
            thinned=self.thinned,
            missed=unmended(self.missed),
            is_exhaustive=self.is_exhaustive,
            since_ms=self.since_ms,
            is_left_out=self.is_left_out,
        )


def _latest(ours: Mapping[KeyT, int], theirs: Mapping[KeyT, int]) -> dict[KeyT, int]:
    return {**ours, **{key: max(time_ms, ours.get(key, 0)) for key, time_ms in theirs.items()}}


def gaps_by_rules(
    region: str, earlier: RegionEntry | None, entry: RegionEntry, noted: Gaps, time_ms: int
) -> Gaps:
    """Return what an origin's entry adds to the `noted` gaps. It replaced `earlier` at a time."""
    kept = tuple(entry.residency.kept_from(region))
    allowed_in_clear = set(noted.clear_text).difference(entry.clear_text)
    changed = set(kept)
    is_first_contact = earlier is None and noted.is_exhaustive
    begun = [] if is_first_contact else [name for name in kept if noted.is_mended(name)]
    if earlier is not None:
        changed.update(
            earlier.residency.kept_from(region), {*earlier.clear_text} & allowed_in_clear
        )
    return Gaps(
        key_spaces=kept,
        missed=(*kept, *sorted(allowed_in_clear)),
        clear_text=entry.clear_text,
        since_ms=dict.fromkeys(begun, time_ms),
        until_ms=dict.fromkeys(sorted(changed), time_ms),
    )


def with_times(stored: Gaps, time_ms: int) -> Gaps:
    """Complete the gaps that an earlier release has stored with an entry of some time.

    It did not note when a rule began, so any earlier write may have arrived and been removed.
    """
    if stored.until_ms:
        return stored
    replaced = tuple(name for name in stored.thinned if name not in stored.clear_text)
    names = (*stored.key_spaces, *stored.clear_text, *stored.missed, *replaced)
    since_ms = dict.fromkeys(stored.missed, time_ms)
    until_ms = dict.fromkeys(names, time_ms)
    return stored.join(Gaps(missed=replaced, since_ms=since_ms, until_ms=until_ms))


def published_gaps(region: str, directory: Directory, gaps: Mapping[str, Gaps]) -> dict[str, int]:
    """Return `RegionEntry.gaps_until_ms`. A refill does not mend the records we forward."""
    latest: dict[str, int] = {}
    for origin in gaps.keys() & directory.entries.keys():
        noted = gaps[origin]
        if not (noted.key_spaces or noted.clear_text):
            continue
        entry = directory.entries[origin]
        allowed = set(noted.key_spaces).difference(entry.residency.kept_from(region))
        for name in allowed | set(noted.clear_text).difference(entry.clear_text):
            latest[name] = max(latest.get(name, 0), noted.until_ms.get(name, 0))
    return dict(sorted(latest.items()))


def tells_of(entry: RegionEntry, other: RegionEntry) -> bool:
    """Tell whether an entry publishes all gaps that another does."""
    ours = entry.gaps_until_ms
    return all(ours.get(name, -1) >= end_ms for name, end_ms in other.gaps_until_ms.items())
