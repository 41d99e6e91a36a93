"""Chooses what one round fetches of the partitions that are behind on a slow path. Pure.

A broker cuts a response at the byte limit, and the cut batch has to be fetched again. So limits
end just after a batch. The few bytes beyond it tell the size of the next one.
"""

import math
from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from connectors.batches.record_batch import first_batch_bytes
from connectors.kernel.layout import LENGTH_END, Buffer
from connectors.log import TopicPartition

PARTITIONS_MAX: Final = 64  # in a round
NEAR_ROUNDS: Final = 2  # a partition that needs no more than these goes first
SLACK: Final = 1.02  # batches that a producer has filled differ by less
MANY_BATCHES: Final = 32  # in a round; then a cut one costs little


class BatchSizes(NamedTuple):
    """What a partition's last response has shown; the defaults stand for unknown."""

    last_bytes: int = 0
    next_bytes: int = 0
    bytes_per_offset: float = 1.0

    @classmethod
    def of(cls, records: Buffer, offset_count: int) -> "BatchSizes":
        """Read a response whose whole batches cover so many offsets."""
        at = last_bytes = 0
        for _ in range(MANY_BATCHES):
            size = first_batch_bytes(records[at : at + LENGTH_END])
            if not 0 < size <= len(records) - at:
                return cls(last_bytes, max(0, size), max(1.0, at / offset_count))
            at, last_bytes = at + size, size
        return cls(at // MANY_BATCHES, 0, len(records) / offset_count)

    def limit(self, room_bytes: int, trip_bytes: float) -> int:
        """Return a limit of at least one batch; the path carries `trip_bytes` in a round trip."""
        usual_bytes = int(self.last_bytes * SLACK)
        if usual_bytes * MANY_BATCHES <= room_bytes and self.next_bytes < room_bytes:
            return room_bytes
        first_bytes = self.next_bytes or usual_bytes
        more = max(0, room_bytes - first_bytes) // max(1, usual_bytes)
        is_even = self.last_bytes / SLACK <= first_bytes <= usual_bytes
        if not is_even and more * trip_bytes < usual_bytes / 2:
            more = 0  # asking for each costs less than the half batch that would be cut off
        return first_bytes + more * usual_bytes + LENGTH_END


class Backlog(NamedTuple):
    """What a partition has yet to deliver."""

    offset_count: int
    sizes: BatchSizes

    @property
    def size_bytes(self) -> int:
        """An estimate."""
        return max(self.sizes.next_bytes, int(self.offset_count * self.sizes.bytes_per_offset))


def plan_rounds(
    backlogs: Mapping[TopicPartition, Backlog],
    connection_count: int,
    round_bytes: int,
    partition_bytes: int,
    trip_bytes: float,
) -> list[dict[TopicPartition, int]]:
    """Return byte limits for each idle connection that gets a partition.

    Partitions near their end come first, then the others in their order. A connection takes no more
    than its share of them, or another would have nothing to fetch.
    """
    near_bytes = NEAR_ROUNDS * round_bytes
    waiting = deque(sorted(backlogs, key=lambda tp: min(backlogs[tp].size_bytes, near_bytes)))
    rounds: list[dict[TopicPartition, int]] = []
    while waiting and len(rounds) < connection_count:
        share = math.ceil(len(waiting) / (connection_count - len(rounds)))
        limits: dict[TopicPartition, int] = {}
        room_bytes = round_bytes
        while len(limits) < min(share, PARTITIONS_MAX):
            backlog = backlogs[waiting[0]]
            limit = backlog.sizes.limit(min(room_bytes, partition_bytes), trip_bytes)
            if limits and (limit > room_bytes or room_bytes < round_bytes // 8):
                break
            limits[waiting.popleft()] = limit
            room_bytes -= min(limit, backlog.size_bytes)
        rounds.append(limits)
    return rounds
