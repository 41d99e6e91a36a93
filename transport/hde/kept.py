"""The `keyed` caches of one direction, which a node keeps from one session to the next. Pure."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Generic, NamedTuple, TypeVar

from transport.hde.keyed import CachePosition, KeyedDecoder, KeyedEncoder

KEEP_S: Final = 3_600.0
WAITING_MAX: Final = 192  # as many as a listener has sessions

_Cache = TypeVar("_Cache", KeyedEncoder, KeyedDecoder)


class PeerNode(NamedTuple):
    """The other end of a cache. The name only finds it: the `CachePosition` is the proof."""

    region: str
    name: str


@dataclass(slots=True)
class _Kept(Generic[_Cache]):
    cache: _Cache
    partitions: frozenset[int]
    used_s: float
    position: CachePosition | None = None


class KeptCaches(Generic[_Cache]):
    """One cache for each node of a peer. They count against `NodeMemory` also while they wait."""

    def __init__(self) -> None:
        self._kept: dict[PeerNode, _Kept[_Cache]] = {}

    def lend(
        self, node: PeerNode, partitions: frozenset[int], fresh: _Cache, now_s: float
    ) -> _Cache:
        """Return the cache for a new session, which carries these partitions; else `fresh`."""
        kept = self._kept.pop(node, None)
        if kept is None or kept.cache.is_open:
            kept = _Kept(fresh, partitions, now_s)
        # During a rebalance, a session may carry nothing for a moment.
        kept.partitions = partitions or kept.partitions
        for other, theirs in self._kept.items():
            if other.region == node.region:
                theirs.partitions -= partitions
        self._kept[node] = kept
        return kept.cache

    def expire(self, now_s: float, removed_regions: Collection[str]) -> None:
        """Free the caches that waited too long, or whose node was replaced; call it often."""
        waiting_count = 0
        for node, kept in reversed(list(self._kept.items())):
            cache = kept.cache
            if cache.position != kept.position or (cache.is_open and not cache.is_suspended):
                kept.position, kept.used_s = cache.position, now_s
            if now_s >= kept.used_s + KEEP_S:
                cache.forget()
            if cache.is_open:
                continue
            is_wanted = cache.has_cache and kept.partitions and node.region not in removed_regions
            if is_wanted and waiting_count < WAITING_MAX:
                waiting_count += 1
            else:
                cache.forget()
                del self._kept[node]
