"""Estimates whether a node has the memory for its part of a lost sibling's partitions. Pure.

Entities are taken to be spread evenly, and to cost all that the process has grown by since it held
none. A process keeps the memory of partitions that it gives away, and uses it again. So the cost of
an entity is taken from the time when the node held the most.
"""

import math
from collections.abc import Iterator
from typing import Final, NamedTuple

from dwcp.node.memory import HIGH_SHARE, MemoryUse
from streams.monitoring.problems import Problem, ProblemKind, Severity

_OUTGROWN: Final = 1.25  # a process that grows by this much has used up what it had kept


class StateShare(NamedTuple):
    """A node's part of its region's state.

    Attributes:
        entity_count: In its memory, deleted and expired ones too.
        held_count: The partitions that it holds, of `partition_count`.
        node_count: The region's nodes that take partitions.
        tombstone_count: The deleted and expired ones of `entity_count`.
    """

    entity_count: int
    held_count: int
    partition_count: int
    node_count: int
    tombstone_count: int = 0

    @property
    def tombstones_text(self) -> str:
        """What a cause about memory adds, since no list shows these entities."""
        if not self.tombstone_count:
            return ""
        return (
            f"; {self.tombstone_count:,} of its {self.entity_count:,} entities are deleted or "
            "expired, and stay for two weeks"
        )

    @property
    def count_after_loss(self) -> int:
        """The most partitions that a node holds while one of them is away."""
        return math.ceil(self.partition_count / max(self.node_count - 1, 1))


class MemoryEstimate:
    """The estimate of one node. It must first observe the process without any entity."""

    def __init__(self) -> None:
        self._base_bytes = 0
        self._most_entities = 0
        self._their_bytes = 0

    def observe(self, used_bytes: int, entity_count: int) -> None:
        """Take a measurement, at a time when no partition is being loaded."""
        if not (entity_count or self._most_entities):
            self._base_bytes = used_bytes
        grown_bytes = max(used_bytes - self._base_bytes, 0)
        is_outgrown = entity_count and grown_bytes > _OUTGROWN * self._their_bytes
        if entity_count >= self._most_entities or is_outgrown:
            self._most_entities, self._their_bytes = entity_count, grown_bytes

    def needed_bytes(self, share: StateShare) -> int | None:
        """Return what the node would use after the loss of a sibling; None if it cannot tell."""
        if not (share.held_count and self._most_entities):
            return None
        entity_count = share.entity_count * share.count_after_loss / share.held_count
        return self._base_bytes + round(self._their_bytes * entity_count / self._most_entities)

    def problems(self, memory: MemoryUse, share: StateShare) -> Iterator[Problem]:
        """Warn if the loss of a sibling would take the node to `memory_high`, or beyond."""
        needed_bytes, budget_bytes = self.needed_bytes(share), memory["budget_bytes"]
        if needed_bytes is None or budget_bytes is None:
            return
        would_take_more = share.count_after_loss > share.held_count and share.node_count > 1
        would_grow = would_take_more and needed_bytes > memory["used_bytes"]
        if would_grow and needed_bytes >= HIGH_SHARE * budget_bytes:
            cause = (
                f"if another node stops, this one may hold {share.count_after_loss} partitions "
                f"instead of {share.held_count}, and need about {needed_bytes >> 20:,} of "
                f"{budget_bytes >> 20:,} MiB ({memory['source']}){share.tombstones_text}"
            )
            enough_mib = math.ceil(needed_bytes / HIGH_SHARE) >> 20
            remedy = f"add nodes before you stop any, or raise it above {enough_mib + 1:,} MiB"
            yield Problem("memory", ProblemKind.MEMORY_TIGHT, Severity.WARNING, cause, remedy)
