"""Divides `hde.memory_mib` among the caches of a node's flows. Pure."""

import weakref
from typing import Final

_DEFAULT_BYTES: Final = 380 << 20
_FLOW_SHARE: Final = 1 / 4  # a fleet of any size must not take much of a node
_BUSY_SHARE: Final = 7 / 8  # above this, large caches shrink so that small ones can grow
_HEADROOM_SHARE: Final = 1 / 4  # for all caches together to grow into, until they ask again
_STEPS: Final = 256


class NodeMemory:
    """What the encodings remember for all flows of a node together; used by many threads.

    Args:
        size_bytes_max: About how much. With less, `keyed` remembers fewer entities.
    """

    def __init__(self, size_bytes_max: int = _DEFAULT_BYTES) -> None:
        self._size_bytes_max = size_bytes_max
        self._memories: dict[int, weakref.ref[Share]] = {}

    def add(self, memory: "Share") -> None:
        """Count a flow's memory, for as long as the flow lives."""
        key = id(memory)
        self._memories[key] = weakref.ref(memory, lambda _: self._memories.pop(key, None))

    def allowance(self, share: "Share") -> int:
        """Return how large a cache may be until it asks again."""
        total, others = self._size_bytes_max, self._sizes(without=share)
        count, others_bytes = len(others) + 1, sum(others)
        allowed = min(
            total * _FLOW_SHARE,
            total - others_bytes,
            max(total * _BUSY_SHARE / count, total * _BUSY_SHARE - others_bytes),
            share.used_bytes + total * _HEADROOM_SHARE / max(count, 4),
        )
        step = max(1, total // _STEPS)  # the number travels, and costs nothing while it repeats
        return max(0, int(allowed) // step * step)

    def _sizes(self, without: "Share") -> list[int]:
        caches = [reference() for reference in list(self._memories.values())]
        sizes = [cache.size_bytes for cache in caches if cache is not None and cache is not without]
        return [size for size in sizes if size]


class Share:
    """The part of a node's memory that one end of a `keyed` flow uses or was promised."""

    def __init__(self, memory: NodeMemory) -> None:
        self.used_bytes = self._allowed_bytes = 0
        self._memory = memory
        memory.add(self)

    @property
    def size_bytes(self) -> int:
        """What other flows cannot have."""
        return max(self.used_bytes, self._allowed_bytes)

    def renew(self) -> int:
        """Return how large the cache may be until the next call."""
        self._allowed_bytes = self._memory.allowance(self)
        return self._allowed_bytes

    def stop_growing(self) -> None:
        """Give back what was promised and is not used."""
        self._allowed_bytes = 0

    def release(self) -> None:
        """Give all of it back."""
        self.used_bytes = self._allowed_bytes = 0
