"""The directory of regions. Each region writes only its own entry, and the newest wins. Pure."""

from collections.abc import Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from pydantic import BaseModel, ConfigDict

from schemas.levels import UNANNOUNCED_LEVEL
from streams.security.gate import Restrictions
from streams.security.residency import Residency

if TYPE_CHECKING:
    from streams.federation.entry_map import EntryMap

REGIONS_MAX: Final = 256
ENTRY_CHARS_MAX: Final = 60_000  # all entries fit one link message


class RegionEntry(BaseModel):
    """What a region says about itself.

    Attributes:
        neighbours: The peers that it is configured to link with, whether reachable or not.
        left: Regions that it took out with `federation leave`; likewise `evicted`.
        is_replicated: Its `state.replicated`.
        key_spaces: Its residency rules; likewise `topics` and `clear_text`.
        encrypted: Those of `clear_text` that its own files name. Other regions treat them as
            encrypted too. None in an entry of 0.8.0, whose files name all of `clear_text`.
        merge_rules: Those that its group asks for; 0 until that has formed. Only 0.8.0 reads it.
        notes_reviews: Its log says how far it is reviewed. An old stored entry may deny that.
        gaps_until_ms: By key-space, the append time up to which records that it forwards may have
            gaps that their origins' present rules do not explain.
        erases: Always set, because 0.8.0 looks for it.
        level: The lowest release level of its nodes. A node of 0.8.0 drops it.
        has_keys: A client has ever stored a regional key without a lease. 0.8.0 does not say.
        dialling_in: Those of `neighbours` that it never dials.
    """

    model_config = ConfigDict(frozen=True)

    neighbours: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    evicted: tuple[str, ...] = ()
    is_replicated: bool = True
    key_spaces: Mapping[str, tuple[str, ...]] = {}
    topics: Mapping[str, tuple[str, ...]] = {}
    clear_text: tuple[str, ...] = ()
    encrypted: tuple[str, ...] | None = None
    merge_rules: int = 0
    notes_reviews: bool = False
    gaps_until_ms: Mapping[str, int] = {}
    erases: bool = False
    level: int = UNANNOUNCED_LEVEL
    has_keys: bool = False
    dialling_in: tuple[str, ...] = ()

    @property
    def own_encrypted(self) -> tuple[str, ...]:
        """The key-spaces that its own files encrypt."""
        return self.clear_text if self.encrypted is None else self.encrypted

    @property
    def restrictions(self) -> Restrictions:
        """All that it keeps from other regions."""
        return Restrictions(self.topics, self.key_spaces, self.clear_text, self.is_replicated)

    @property
    def residency(self) -> Residency:
        """Where its data may go."""
        return Residency(
            self.topics, self.key_spaces, self.clear_text, is_replicated=self.is_replicated
        )


class Update(NamedTuple):
    """An entry as it is sent and stored. It stays JSON text, so unknown fields are passed on."""

    region: str
    stamp: int
    entry: str


class Directory:
    """One node's replica of the directory.

    Attributes:
        entries: The newest entry of each region.
        updates: The same, in the form that other replicas merge.
    """

    def __init__(self) -> None:
        self.entries: dict[str, RegionEntry] = {}
        self.updates: dict[str, Update] = {}

    @cached_property
    def _map(self) -> "EntryMap":
        """A node that only mirrors has no entries, and need not load `crdts`."""
        from streams.federation.entry_map import EntryMap  # noqa: PLC0415

        return EntryMap()

    def announce(self, region: str, entry: RegionEntry, wall_ms: int) -> bool:
        """Write our own region's entry; returns whether it changed."""
        if self.entries.get(region) == entry:
            return False
        self._map.write(region, entry.model_dump_json(exclude_defaults=True), wall_ms)
        return self._read_back(region)

    def merge(self, update: Update) -> bool:
        """Merge an update from another replica; returns whether it changed ours.

        Raises:
            ValueError: It holds no entry, or the directory is full.
        """
        region, stamp, text = update
        if self.updates.get(region) == update:
            return False
        if region not in self.entries and len(self.entries) >= REGIONS_MAX:
            raise ValueError(f"the directory already lists {REGIONS_MAX} regions")
        if len(text) > ENTRY_CHARS_MAX or stamp <= 0:
            raise ValueError(f"an entry of {len(text):,} characters with timestamp {stamp}")
        RegionEntry.model_validate_json(text)
        self._map.merge(region, stamp, text)
        return self._read_back(region)

    def withheld_on(self, path: Sequence[str]) -> set[str]:
        """Return the key-spaces that an origin allows at a path's end, but a forwarder does not."""
        withheld = {name for hop in pairwise(path[1:]) for name in self._kept(*hop)}
        return withheld.difference(self._kept(path[0], path[-1]))

    def has_path(self, key_space: str, origin: str, target: str) -> bool:
        """Tell whether configured links, up or down, may carry an origin's changes to a region."""
        reached = [origin]
        for sender in reached:
            for receiver in self.entries[sender].neighbours if sender in self.entries else ():
                entry = self.entries.get(receiver)
                if receiver in reached or (entry is not None and sender not in entry.neighbours):
                    continue
                if key_space not in (*self._kept(origin, receiver), *self._kept(sender, receiver)):
                    reached.append(receiver)
        return target in reached

    def paths_from(self, region: str, avoided: frozenset[str]) -> dict[str, tuple[str, ...]]:
        """Return a shortest path to each region that configured links lead to, first hop first."""
        paths: dict[str, tuple[str, ...]] = {region: ()}
        queue = [region]
        for current in queue:
            entry = self.entries.get(current)
            for neighbour in entry.neighbours if entry else ():
                if neighbour not in paths and neighbour not in avoided:
                    paths[neighbour] = (*paths[current], neighbour)
                    queue.append(neighbour)
        del paths[region]
        return paths

    def _kept(self, sender: str, receiver: str) -> list[str]:
        entry = self.entries.get(sender)
        return [] if entry is None else entry.residency.kept_from(receiver)

    def _read_back(self, region: str) -> bool:
        winner = Update(region, *self._map.newest(region))
        if self.updates.get(region) == winner:
            return False
        self.updates[region] = winner
        self.entries[region] = RegionEntry.model_validate_json(winner.entry)
        return True
