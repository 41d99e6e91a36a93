"""What a node knows of all regions' residency rules, now and in the past. Pure."""

import hashlib
import json
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from pydantic import BaseModel, ConfigDict

from streams.federation.gaps import Gaps
from streams.security import gate
from streams.security.gate import Entities, Restrictions, Target
from streams.security.residency import Residency


class Terms(BaseModel):
    """What a giver says about its copy of a partition.

    Attributes:
        rules: A hash of its own rules and each origin's; None where it does not know them.
        restricted: The key-spaces that any rule names.
        gaps: By origin.
        private: The origins that have stopped replicating, and whose writes are left out.
    """

    model_config = ConfigDict(frozen=True)

    rules: dict[str, str | None] = {}
    restricted: tuple[str, ...] = ()
    gaps: dict[str, Gaps] = {}
    private: tuple[str, ...] = ()


class Rulebook(NamedTuple):
    """One moment's knowledge.

    Attributes:
        rules: Of our region, and of all others that have announced theirs.
        restricted: The key-spaces that any rule names.
        gaps: Ours, by origin.
        evicted: The regions that are gone for good.
        sharing: The other regions that may yet give state.
        peers: The regions that we are configured to link with.
    """

    region: str
    rules: Mapping[str, Residency] = {}
    restricted: AbstractSet[str] = frozenset()
    gaps: Mapping[str, Gaps] = {}
    evicted: AbstractSet[str] = frozenset()
    sharing: AbstractSet[str] = frozenset()
    peers: AbstractSet[str] = frozenset()

    def terms(
        self, origins: Iterable[str], partition: int = 0, private: tuple[str, ...] = ()
    ) -> Terms:
        """Return our terms for a partition that has these origins' writes."""
        regions = sorted({self.region, *origins})
        noted = sorted(name for name, gaps in self.gaps.items() if gaps.is_left_out)
        return Terms(
            rules={region: self._hash(region) for region in regions},
            restricted=tuple(sorted(self.restricted)),
            gaps={r: self.gaps[r].left_in(partition) for r in (*regions, *noted) if r in self.gaps},
            private=private,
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
        return source == target or not self._keeps(source, key_space, target)

    def is_private(self, region: str) -> bool:
        """Tell whether a region is known to keep all of its state to itself."""
        return region in self.rules and bool(self.rules[region].log_refusal(Target.EVERYWHERE))

    def needs_encryption(self, origin: str, key_space: str) -> bool:
        """Tell whether a known rule lets an origin's writes to a key-space leave only encrypted."""
        if origin not in self.rules or not self.rules[origin].clear_text:
            return False
        alone = Restrictions(clear_text=self.rules[origin].clear_text)
        return gate.refusal(alone, Entities(key_space), Target.EVERYWHERE) is not None

    def missing(self, origin: str, partitions: Iterable[int]) -> list[str]:
        """Return the key-spaces that we may hold, and in which we may lack an origin's writes.

        Only those in `restricted` count.
        """
        gaps, numbers = self.gaps[origin], list(partitions)
        if self.is_private(origin) or self.is_given_up(origin):
            return []
        return [
            name
            for name in gaps.missed
            if name in self.restricted and self._may_hold(name, origin)
            if not all(gaps.is_refilled(name, number) for number in numbers)
        ]

    def is_given_up(self, origin: str) -> bool:
        """Tell whether an operator has accepted all that we lack of an origin."""
        return origin in self.evicted and self.gaps[origin].is_given_up

    def holders(self, key_space: str, origin: str) -> list[str]:
        """Return the regions that may hold an origin's writes to a key-space, and give us them."""
        allowed = (region for region in self.sharing if self.allows(origin, key_space, region))
        return sorted(region for region in allowed if self.allows(region, key_space, self.region))

    def is_lost(self, key_space: str, origin: str) -> bool:
        """Tell whether an origin is evicted, and let no remaining other region hold a key-space."""
        others = self.rules.keys() - self.evicted - {self.region}
        return origin in self.evicted and not any(self.allows(origin, key_space, r) for r in others)

    def _may_hold(self, key_space: str, origin: str) -> bool:
        """An evicted origin's rules are frozen, so the others' say what we should have."""
        if self.allows(origin, key_space, self.region):
            return True
        if origin not in self.evicted or self.is_lost(key_space, origin):
            return False
        judges = self.rules.keys() & self.sharing or {self.region}
        return not all(self._keeps(judge, key_space, self.region) for judge in judges)

    def _keeps(self, source: str, key_space: str, target: str) -> bool:
        if (rules := self.rules.get(source)) is None:
            return False
        if self.is_private(source):  # the gate would refuse everything, but that leaves no gap
            return key_space in rules.kept_from(target)
        content = Entities(key_space, is_encrypted=True)
        return gate.refusal(rules.restrictions, content, target) is not None

    def _hash(self, region: str) -> str | None:
        if (rules := self.rules.get(region)) is None:
            return None
        text = json.dumps([rules.to_json()["key_spaces"], sorted(rules.clear_text)])
        return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
