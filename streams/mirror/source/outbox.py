"""Holds what was read of one class of traffic, and decides what is sent next.

Partitions that are caught up go first. The others take turns, a piece at a time, while `SendWindow`
has room and their topic is within its rate limit. This is the same for every route.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from connectors.log import FetchedBatches, TopicPartition
from connectors.timing import now_s
from streams.mirror.protocol.units import Range, split_first_batch, split_range
from streams.mirror.source.lag import Lag
from streams.mirror.source.send_window import PIECES, SendWindow, Sent
from transport.amst.traffic import Traffic

PARTITION_SHARE: Final = 4  # one partition may fill this part of the window, one in so many
BURST_S: Final = 1.0  # a topic with a rate limit may be this far ahead of it
SPARE_BYTES: Final = 48 << 20  # beyond the window, for partitions that were not known to be behind
QUIET_BYTES: Final = 256 << 10  # a partition with less to send is read even if the window is full


@dataclass(slots=True)
class Flight:
    """One partition that is being shipped.

    Attributes:
        bytes_per_s: Limit of the whole topic; 0: none.
        is_prompt: See `pacing.is_prompt`.
        unsent: Ranges that were read, up to `read_to`; the last one had `bytes_per_offset`.
        sent: Those that the target has not acknowledged; `bytes` counts both.
        failure: The fetch that ended it, kept until all ranges before it are acknowledged.
        fetching_since_s: When it was last followed or resumed; None while it is not fetched.
    """

    traffic: Traffic
    request_id: int
    lag: Lag
    bytes_per_s: int = 0
    is_prompt: bool = False
    unsent: deque[Range] = field(default_factory=deque)
    read_to: int = 0
    bytes_per_offset: int = 1_000
    sent: deque[Sent] = field(default_factory=deque)
    bytes: int = 0
    failure: FetchedBatches | None = None
    fetching_since_s: float | None = None


class Outbox:
    """The ranges of a session from their fetch to their acknowledgement.

    Args:
        window_bytes: Beyond this, no more is read of backlogs.
        end_of: Returns up to which offset Kafka is known to have a partition.

    Attributes:
        size_bytes: The sum of `Flight.bytes`.
        waiting: The partitions with unsent ranges, in the order of their turns.
    """

    def __init__(self, window_bytes: int, end_of: Callable[[TopicPartition], int]) -> None:
        self.size_bytes = 0
        self.waiting: dict[TopicPartition, Flight] = {}
        self.window = SendWindow(window_bytes)
        self._window_bytes = window_bytes
        self._end_of = end_of
        self._paid_until_s: dict[str, float] = {}  # by topic: what was sent of it takes so long
        self._limited = Counter[str]()  # unsent bytes, by topic with a rate limit
        self._limited_bytes = 0

    @property
    def is_crowded(self) -> bool:
        """Whether a partition may be full because of others."""
        return self.size_bytes > self._window_bytes or self._limited_bytes > 0

    def widen(self, window_bytes: int) -> None:
        """Let the window grow. It never shrinks, or a stuck partition's share could fill it."""
        self._window_bytes = max(self._window_bytes, window_bytes)
        self.window.widen(self._window_bytes)

    def is_full(self, tp: TopicPartition, flight: Flight) -> bool:
        """Tell whether to read no more of a partition for now."""
        # What waits for a rate limit must not keep other topics from being read.
        unlimited_bytes, window = self.size_bytes - self._limited_bytes, self._window_bytes
        all_bytes = self.size_bytes if flight.bytes_per_s else unlimited_bytes
        if flight.bytes > window / PARTITION_SHARE or all_bytes > window + SPARE_BYTES:
            return True
        has_enough = 0 < 2 * BURST_S * flight.bytes_per_s < self._limited[tp[0]]
        is_crowded = has_enough or unlimited_bytes > window
        return is_crowded and self._backlog_bytes(tp, flight) > min(
            QUIET_BYTES, self._piece_bytes(flight)
        )

    def add(self, flight: Flight, part: Range) -> None:
        """Take a range that was read."""
        flight.unsent.append(part)
        flight.read_to = part.to_offset
        if part.batches:
            flight.bytes_per_offset = part.size_bytes // max(1, part.to_offset - part.from_offset)
        self._count(flight, part.size_bytes)
        self._count_limited(part.topic, flight, part.size_bytes)
        self.waiting[part[:2]] = flight

    def remove(self, tp: TopicPartition, flight: Flight) -> None:
        """Drop all of a partition."""
        self.waiting.pop(tp, None)
        self._count(flight, -flight.bytes)
        self._count_limited(tp[0], flight, -sum(part.size_bytes for part in flight.unsent))
        for sent in flight.sent:
            self.window.abandon(sent, now_s())

    def acknowledge(self, offsets: Iterable[tuple[Flight, int]]) -> None:
        """Free the window up to the offsets of one commit."""
        committed = []
        for flight, offset in offsets:
            while flight.sent and flight.sent[0].to_offset <= offset:
                committed.append(sent := flight.sent.popleft())
                self._count(flight, -sent.size_bytes)
        if committed:
            self.window.acknowledge(committed, now_s())

    def take_caught_up(self) -> list[Range]:
        """Take all of the partitions that need only a piece to reach their end, smallest first."""
        ranges = []
        sizes = {tp: self._backlog_bytes(tp, flight) for tp, flight in self.waiting.items()}
        for tp in sorted(sizes, key=sizes.__getitem__):
            flight, size_bytes = self.waiting[tp], sizes[tp]
            if not self.window.has_room(size_bytes, is_backlog=False):
                break
            if size_bytes <= self._piece_bytes(flight) and self._ahead_s(tp) <= 2 * BURST_S:
                while flight.unsent:
                    ranges.append(self._take(tp, size_bytes, is_backlog=False))
        return ranges

    async def take_backlog(self) -> list[Range]:
        """Take a piece of each partition in turn, while the window has room."""
        ranges, turns = [], deque(self.waiting)
        while turns:
            if (flight := self.waiting.get(tp := turns.popleft())) is None:
                continue
            piece_bytes, part = self._piece_bytes(flight), flight.unsent[0]
            batch_bytes = len(part.batches[0]) if part.batches else 0
            if not self.window.has_room(max(piece_bytes, batch_bytes), is_backlog=True):
                break
            if self._ahead_s(tp) > BURST_S:
                continue
            if batch_bytes > 2 * piece_bytes:
                split = await asyncio.to_thread(split_first_batch, part, 2 * piece_bytes)
                if self.waiting.get(tp) is not flight:
                    continue
                flight.unsent[0] = split
                self._count(flight, split.size_bytes - part.size_bytes)
                self._count_limited(tp[0], flight, split.size_bytes - part.size_bytes)
            ranges.append(self._take(tp, piece_bytes, is_backlog=True))
            turns.append(tp)
        return ranges

    def _take(self, tp: TopicPartition, bytes_max: int, *, is_backlog: bool) -> Range:
        """Count a partition's next piece as sent; the others come before its next one."""
        flight, time_s = self.waiting.pop(tp), now_s()
        part, rest = split_range(flight.unsent.popleft(), bytes_max)
        if rest is not None:
            flight.unsent.appendleft(rest)
        if flight.unsent:
            self.waiting[tp] = flight
        size = part.size_bytes
        flight.sent.append(self.window.send(part.to_offset, size, time_s, is_backlog=is_backlog))
        if flight.bytes_per_s:
            self._count_limited(part.topic, flight, -size)
            paid_s = max(time_s, self._paid_until_s.get(part.topic, 0.0))
            self._paid_until_s[part.topic] = paid_s + size / flight.bytes_per_s
        return part

    def _count(self, flight: Flight, added_bytes: int) -> None:
        flight.bytes += added_bytes
        self.size_bytes += added_bytes

    def _count_limited(self, topic: str, flight: Flight, added_bytes: int) -> None:
        if flight.bytes_per_s:
            self._limited[topic] += added_bytes
            self._limited_bytes += added_bytes

    def _backlog_bytes(self, tp: TopicPartition, flight: Flight) -> int:
        """Estimate what a partition has yet to send, here and in Kafka."""
        unread_bytes = max(0, self._end_of(tp) - flight.read_to) * flight.bytes_per_offset
        return unread_bytes + sum(part.size_bytes for part in flight.unsent)

    def _piece_bytes(self, flight: Flight) -> int:
        piece_bytes = self.window.piece_bytes
        return min(piece_bytes, flight.bytes_per_s // PIECES or piece_bytes)

    def _ahead_s(self, tp: TopicPartition) -> float:
        """Return how far a partition's topic is ahead of its rate limit."""
        return self._paid_until_s.get(tp[0], 0.0) - now_s() if self.waiting[tp].bytes_per_s else 0.0
