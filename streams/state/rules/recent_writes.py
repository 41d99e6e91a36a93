"""Remembers when Kafka took a partition's recent changes, for the reviews of copies. Pure.

An entity does not tell which of its writes were acknowledged after a misplaced change. A writer's
timestamp may be earlier than its append time, and a region's adds are one total. The logs do tell.
"""

import bisect
import math
from collections import defaultdict
from collections.abc import Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from schemas.ids import Version
from streams.state.rules.edits import Edit, Edits

LATER_MAX: Final = 200  # of one entity and source; each makes a copy's review dearer
_WRITTEN_MS: Final = attrgetter("written_ms")

Source = tuple[str, int | None]
"""Where a producer wrote: the region, and for a misplaced change the partition."""


class RecentWrite(NamedTuple):
    """A change that has been applied.

    Attributes:
        written_ms: When Kafka took it from its producer.
        is_conditional: It was stored because its entity still had an ETag, or did not exist.
    """

    entity_id: str
    source: Source
    written_ms: int
    version: Version
    edits: Edits
    is_conditional: bool


class Later(NamedTuple):
    """The writes that stand before a copy in the logs, but may have followed its original.

    Attributes:
        written_ms: Of that original.
        is_complete: There is no other such write.
    """

    written_ms: int
    writes: list[RecentWrite]
    is_complete: bool

    def edits(self) -> Iterator[tuple[RecentWrite, Edit]]:
        """Yield all their edits."""
        return ((write, edit) for write in self.writes for edit in write.edits.all)


class RecentWrites:
    """The recent writes of a partition. Its owner collects them only while copies arrive.

    Attributes:
        complete_from_ms: No write from this time on is missing.
        current: The write that is being applied.
    """

    def __init__(self) -> None:
        self.complete_from_ms = math.inf
        self.current: RecentWrite | None = None
        self._writes: defaultdict[str, dict[Source, list[RecentWrite]]] = defaultdict(dict)

    def add(self, write: RecentWrite) -> None:
        """Remember a write."""
        writes = self._writes[write.entity_id].setdefault(write.source, [])
        bisect.insort(writes, write, key=_WRITTEN_MS)

    def forget_refused(self, entity_id: str, version: Version) -> None:
        """Forget a write that is undone, if it has just been added."""
        for writes in self._writes.get(entity_id, {}).values():
            if writes and writes[-1].version == version:
                writes.pop()

    def clear(self) -> None:
        """Forget all."""
        self.complete_from_ms = math.inf
        self.current = None
        self._writes.clear()

    def later_than(self, version: Version, written_ms: int) -> Later:
        """Return what may have followed the copy that is being applied.

        Within one millisecond, only the writes of one source have a known order.
        """
        copy = self.current
        if copy is None or copy.version != version:
            return Later(written_ms, [], is_complete=False)
        later: list[RecentWrite] = []
        is_complete = self.complete_from_ms <= written_ms
        for source, writes in self._writes.get(copy.entity_id, {}).items():
            first_ms = written_ms + 1 if source == copy.source else written_ms
            start = bisect.bisect_left(writes, first_ms, key=_WRITTEN_MS)
            later += writes[start : start + LATER_MAX]
            is_complete &= len(writes) <= start + LATER_MAX
        return Later(written_ms, later, is_complete)
