"""What a node knows of all regions' residency rules, now and in the past. Pure."""

import hashlib
import json
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from pydantic import BaseModel, ConfigDict

from streams.security.residency import Residency


class Gaps(BaseModel):
    """What a region may lack of one origin's log, although its version vector covers it.

    A gap in a record does not name its key-space, and a looser rule does not fill it. So these are
    noted from the rules, and never forgotten.

    Attributes:
        key_spaces: Those that were kept from the region at some time.
        clear_text: Those of which only unencrypted changes were.
        thinned: Those that a state transfer has brought with a `Label.thinned`.
        missed: Those that health warns of while the origin allows them here.
        is_exhaustive: False if the region ran a release that did not note them.
    """

    model_config = ConfigDict(frozen=True)

    key_spaces: tuple[str, ...] = ()
    clear_text: tuple[str, ...] = ()
    thinned: tuple[str, ...] = ()
    missed: tuple[str, ...] = ()
    is_exhaustive: bool = True

    def join(self, other: "Gaps") -> "Gaps":
        """Return the gaps of both."""
        return Gaps(
            key_spaces=tuple(sorted({*self.key_spaces, *other.key_spaces})),
            clear_text=tuple(sorted({*self.clear_text, *other.clear_text})),
            thinned=tuple(sorted({*self.thinned, *other.thinned})),
            missed=tuple(sorted({*self.missed, *other.missed})),
            is_exhaustive=self.is_exhaustive and other.is_exhaustive,
        )


class Terms(BaseModel):
    """What a giver says about its copy of a partition.

    Attributes:
        rules: A hash of its own rules and each origin's; None where it does not know them.
        restricted: The key-spaces that any rule names.
        gaps: By origin.
    """

    model_config = ConfigDict(frozen=True)

    rules: dict[str, str | None] = {}
    restricted: tuple[str, ...] = ()
    gaps: dict[str, Gaps] = {}


class Rulebook(NamedTuple):
    """One moment's knowledge.

    Attributes:
        rules: Of our region, and of all others that have announced theirs.
        restricted: The key-spaces that any rule names.
        gaps: Ours, by origin.
        evicted: The regions that are gone for good.
        sharing: The other regions that may yet give state.
        has_older_nodes: A node of our region could not load a bucket whose parts differ.
        peers: The regions that we are configured to link with.
    """

    region: str
    rules: Mapping[str, Residency] = {}
    restricted: AbstractSet[str] = frozenset()
    gaps: Mapping[str, Gaps] = {}
    evicted: AbstractSet[str] = frozenset()
    sharing: AbstractSet[str] = frozenset()
    has_older_nodes: bool = False
    peers: AbstractSet[str] = frozenset()

    def terms(self, origins: Iterable[str]) -> Terms:
        """Return our terms for a partition that has these origins' writes."""
        regions = sorted({self.region, *origins})
        return Terms(
            rules={region: self._hash(region) for region in regions},
            restricted=tuple(sorted(self.restricted)),
            gaps={region: self.gaps[region] for region in regions if region in self.gaps},
        )

    def unknown(self, terms: Terms) -> tuple[str, ...]:
        """Return the regions whose rules matter, and are unknown or different at one end.

        The taker needs them too, or it would pass on what it must keep.
        """
        if not (self.restricted or terms.restricted):
            return ()
        hashes = terms.rules.items()
        return tuple(region for region, text in hashes if not text or text != self._hash(region))

    def allows(self, source: str, key_space: str, target: str) -> bool:
        """Tell whether no known rule of one region keeps a key-space from another."""
        regions = self.rules[source].key_spaces.get(key_space) if source in self.rules else None
        return regions is None or target in regions or source == target

    def holders(self, key_space: str, origin: str) -> list[str]:
        """Return the regions that may hold an origin's writes to a key-space, and give us them."""
        allowed = (region for region in self.sharing if self.allows(origin, key_space, region))
        return sorted(region for region in allowed if self.allows(region, key_space, self.region))

    def _hash(self, region: str) -> str | None:
        if (rules := self.rules.get(region)) is None:
            return None
        text = json.dumps([rules.to_json()["key_spaces"], sorted(rules.clear_text)])
        return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
