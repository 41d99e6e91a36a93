"""Reads partitions and sends their batches, within a window of unacknowledged bytes."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from connectors.batches.small_gzip import GzipJoiner
from connectors.log import BatchReader, FetchedBatches, TopicPartition
from connectors.timing import Wakeup, now_s, wall_ms
from streams.links.control import LinkControl
from streams.mirror.model.pacing import PROMPT_FLUSH_S, flush_intervals
from streams.mirror.protocol.messages import Start
from streams.mirror.protocol.units import (
    NO_EPOCH,
    Range,
    UnitWriter,
    fitted,
    largest_batch,
    raw_unit,
)
from streams.mirror.rules.rule import BATCH_BYTES_MAX, PRIORITIES
from streams.mirror.source.outbox import Flight, Outbox
from streams.security.io.lease import Confirm
from transport.amst.traffic import Traffic
from transport.hde.controller import EncodingController

UNIT_BYTES: Final = 1 << 20  # a larger batch has a unit of its own
ENCODED_INLINE_BYTES: Final = 65_536  # more is encoded in a thread
# The target's broker rests between two transactions, so a fast one gets large ones. The window then
# holds two: one is written while the next is read.
LOCAL_WINDOW_BYTES_MAX: Final = 48 << 20
LIMITED_S: Final = 0.25  # between looks whether a topic with a rate limit may go on


@dataclass(frozen=True, slots=True)
class Shipping:
    """How a session sends.

    Attributes:
        has_window: Encode by `window`, not `raw`.
        window_bytes: What may be in flight of one class of traffic and not yet durable.
        flush_s: Least time between small reads, so that small batches travel together.
        controller: Of the session's link; its choice overrides `has_window`.
        link: What is known of the session's link, if it has one.
        adapts_window: Let `window_bytes` grow to what keeps that link or a local target busy.
        confirm: Awaited between reading batches and sending them.
    """

    has_window: bool
    window_bytes: int
    flush_s: float
    controller: EncodingController | None = field(default=None, kw_only=True)
    link: LinkControl | None = field(default=None, kw_only=True)
    adapts_window: bool = field(default=False, kw_only=True)
    confirm: Confirm = field(kw_only=True)


class LocalTarget(NamedTuple):
    """A target in this process, which takes ranges without units."""

    take: Callable[[Sequence[Range]], None]


Outlet = Callable[[Traffic, bytes], None] | LocalTarget
"""Queues a unit of a class of traffic, unless the target is local."""


class Shipper:
    """The data path of one session.

    Args:
        on_failure: Called with the last fetch and the request id of a partition that cannot go on.
        check: Given the topics of ranges that are about to leave, returns those that must not.

    Attributes:
        readers: By `Flight.is_prompt`. The session opens them, and runs `keep_reading` for each.
        shipped_bytes: Size of all batches shipped, as producers compressed them.
    """

    def __init__(
        self,
        settings: Shipping,
        capabilities: frozenset[str],
        outlet: Outlet,
        on_failure: Callable[[tuple[FetchedBatches, int]], None],
        check: Callable[[Collection[str]], Collection[str]],
    ) -> None:
        self.readers: dict[bool, BatchReader] = {}
        self.flights: dict[TopicPartition, Flight] = {}
        self.shipped_bytes = 0
        self._settings = settings
        self._capabilities = capabilities
        self._outlet = outlet
        self._on_failure = on_failure
        self._check = check
        self._paused: dict[TopicPartition, None] = {}
        self._outboxes = {
            traffic: Outbox(settings.window_bytes, self._end_of) for traffic in PRIORITIES.values()
        }
        self._sendable = Wakeup()
        self._joiners = defaultdict[str, GzipJoiner](GzipJoiner)  # by topic
        self._writers = {
            traffic: UnitWriter(has_window=settings.has_window, capabilities=capabilities)
            for traffic in PRIORITIES.values()
        }

    def follow(self, tp: TopicPartition, flight: Flight, start: Start, *, announce: bool) -> None:
        """Ship a partition; with `announce`, an empty range first says where it begins."""
        self.flights[tp] = flight
        offset, topic_id, epoch = start
        flight.read_to = offset
        if announce:
            empty = Range(*tp, flight.request_id, offset, offset, (), leader_epoch=epoch)
            window = self._outboxes[flight.traffic].window
            flight.sent.append(window.send(offset, 0, now_s(), is_backlog=False))
            if isinstance(self._outlet, LocalTarget):
                self._outlet.take([empty])
            else:
                self._outlet(flight.traffic, raw_unit([empty], self._capabilities))
        leader_epoch = None if epoch == NO_EPOCH else epoch
        self.reader_of(flight).follow(*tp, offset, topic_id=topic_id, leader_epoch=leader_epoch)
        flight.fetching_since_s = now_s()

    def forget(self, tp: TopicPartition) -> None:
        """Ship no more of a partition; call `resume` afterwards."""
        flight = self.flights.pop(tp, None)
        if flight is not None:
            self.reader_of(flight).unfollow(*tp)
            self._paused.pop(tp, None)
            self._outboxes[flight.traffic].remove(tp, flight)

    def acknowledge(self, offsets: Iterable[tuple[TopicPartition, int]]) -> None:
        """Free the window up to the offsets of one commit; call `resume` afterwards."""
        durable = {tp: (self.flights[tp], offset) for tp, offset in offsets if tp in self.flights}
        for traffic, outbox in self._outboxes.items():
            outbox.acknowledge(pair for pair in durable.values() if pair[0].traffic is traffic)
        for tp, (flight, offset) in durable.items():
            flight.lag.note_durable(max(offset, flight.lag.durable or 0))
            self._report_failure(tp, flight)

    def slow_bytes_per_s(self) -> int:
        """Return the rate of the path from Kafka or to the target, if one is the limit; else 0."""
        onward = sum(box.window.slow_rate.at(now_s()) or 0 for box in self._outboxes.values())
        return sum(reader.slow_bytes_per_s() or 0 for reader in self.readers.values()) or onward

    def resume(self) -> None:
        """Send and read on in the partitions that have room again."""
        if (link := self._settings.link) is not None:
            for outbox in self._outboxes.values():
                outbox.window.link_rtt_s = link.least_rtt_ms / 1_000
                outbox.window.link_bytes_per_s = link.window_bytes_s
                if self._settings.adapts_window:
                    outbox.widen(link.window_bytes())
        elif self._settings.adapts_window and isinstance(self._outlet, LocalTarget):
            for outbox in self._outboxes.values():
                outbox.widen(min(outbox.window.round_bytes // 2, LOCAL_WINDOW_BYTES_MAX))
        if self._has_unsent():
            self._sendable.set()
        for tp in [tp for tp in self._paused if not self._is_full(tp)]:
            del self._paused[tp]
            self.reader_of(self.flights[tp]).resume(*tp)
            self.flights[tp].fetching_since_s = now_s()

    def reader_of(self, flight: Flight) -> BatchReader:
        """Return the reader that follows a partition."""
        return self.readers[flight.is_prompt]

    async def keep_reading(self, *, is_prompt: bool) -> None:
        """Take what one of the readers fetches, until cancelled."""
        reader = self.readers[is_prompt]
        flush_s = self._settings.flush_s
        if is_prompt:
            flush_s = min(flush_s, PROMPT_FLUSH_S)
        while True:
            asked_s = now_s()  # records also gather while a distant broker answers
            fetches = await reader.read()
            failed = [(fetch, self.flights.get(fetch[:2])) for fetch in fetches if fetch.error]
            for traffic, ranges in self._ranges(fetches).items():
                await self._settings.confirm()
                self._hold(traffic, await self._fitted(ranges))
            for fetch, flight in failed:
                if flight is not None and self.flights.get(fetch[:2]) is flight:
                    flight.failure = fetch
                    self._stop_fetching(fetch[:2])
                    self._report_failure(fetch[:2], flight)
            size = sum(len(batch) for fetch in fetches for batch in fetch.batches)
            pause_s = flush_s * flush_intervals(len(fetches), size)
            await asyncio.sleep(asked_s + pause_s - reader.gathering_s() - now_s())

    def _hold(self, traffic: Traffic, ranges: Sequence[Range]) -> None:
        for part in ranges:
            if (flight := self._flight_of(part)) is not None:
                self._outboxes[traffic].add(flight, part)
        self._pause(traffic, ranges)
        self._sendable.set()

    async def keep_sending(self) -> None:
        """Send what was read, until cancelled."""
        while True:
            await (self._sendable.sleep(LIMITED_S) if self._has_unsent() else self._sendable.wait())
            self._sendable.clear()
            for traffic, outbox in self._outboxes.items():
                # A unit is committed only once all of it has arrived.
                for group in _groups(outbox.take_caught_up(), outbox.window.round_bytes):
                    await self._ship(traffic, group)
                for group in _groups(await outbox.take_backlog(), outbox.window.piece_bytes):
                    await self._ship(traffic, group)

    async def close(self) -> None:
        """Close the readers, and free the zstd windows without waiting for the cycle collector."""
        self._writers.clear()
        await asyncio.gather(*(reader.close() for reader in self.readers.values()))

    def _has_unsent(self) -> bool:
        return any(outbox.waiting for outbox in self._outboxes.values())

    def _end_of(self, tp: TopicPartition) -> int:
        return self.reader_of(self.flights[tp]).status(*tp).last_stable_offset or 0

    def _report_failure(self, tp: TopicPartition, flight: Flight) -> None:
        """A message overtakes units, and the target drops the ranges of a failed request."""
        if flight.failure is not None and not (flight.sent or flight.unsent):
            self.forget(tp)
            self._on_failure((flight.failure, flight.request_id))

    def _stop_fetching(self, tp: TopicPartition) -> None:
        self.reader_of(self.flights[tp]).unfollow(*tp)
        self._paused.pop(tp, None)
        self.flights[tp].fetching_since_s = None

    def _flight_of(self, part: Range) -> Flight | None:
        flight = self.flights.get((part.topic, part.partition))
        return flight if flight is not None and flight.request_id == part.request_id else None

    def _ranges(self, fetches: Sequence[FetchedBatches]) -> dict[Traffic, list[Range]]:
        ranges: dict[Traffic, list[Range]] = {}
        now_ms = wall_ms()
        for fetch in fetches:
            flight = self.flights.get(fetch[:2])
            if flight is None or fetch.to_offset == fetch.from_offset:
                continue
            flight.lag.note_end(max(fetch.high_watermark or 0, fetch.to_offset), now_ms)
            epoch = NO_EPOCH if fetch.leader_epoch is None else fetch.leader_epoch
            offsets = fetch.from_offset, fetch.to_offset
            part = Range(*fetch[:2], flight.request_id, *offsets, fetch.batches, leader_epoch=epoch)
            ranges.setdefault(flight.traffic, []).append(part)
        return ranges

    async def _fitted(self, ranges: list[Range]) -> list[Range]:
        """Return ranges that the link carries; nothing is read after a record that it does not."""
        if largest_batch(ranges) <= BATCH_BYTES_MAX:
            return ranges
        ranges = await asyncio.to_thread(fitted, ranges, BATCH_BYTES_MAX)
        for part in ranges:
            if part.too_large_bytes and self._flight_of(part) is not None:
                self._stop_fetching((part.topic, part.partition))
        return ranges

    async def _ship(self, traffic: Traffic, ranges: Sequence[Range]) -> None:
        if refused := self._check({part.topic for part in ranges}):
            ranges = [part for part in ranges if part.topic not in refused]
            if not ranges:
                return
        writer, size = self._writers[traffic], sum(part.size_bytes for part in ranges)
        self.shipped_bytes += size
        if isinstance(self._outlet, LocalTarget):
            self._outlet.take([await self._joined(part) for part in ranges])
            return
        controller, mode, began_ns = self._settings.controller, None, time.monotonic_ns()
        if controller is not None:
            controller.note_in_flight(self._outboxes[traffic].size_bytes)
            mode = controller.mode
        if size > ENCODED_INLINE_BYTES:
            unit = await asyncio.to_thread(writer.write, ranges, mode)
        else:
            unit = writer.write(ranges, mode)
        if controller is not None and controller.mode == mode:
            controller.note(size, len(unit), time.monotonic_ns() - began_ns)
        self._outlet(traffic, unit)

    async def _joined(self, part: Range) -> Range:
        """Join small gzip batches for a local target; behind a link, `OpenUnit.finish` does."""
        joiner = self._joiners[part.topic]
        if not joiner.is_worthwhile(part.batches):
            return part
        return part._replace(batches=await asyncio.to_thread(list, joiner.join(part.batches)))

    def _is_full(self, tp: TopicPartition) -> bool:
        flight = self.flights[tp]
        return self._outboxes[flight.traffic].is_full(tp, flight)

    def _pause(self, traffic: Traffic, ranges: Sequence[Range]) -> None:
        """Read no more of what has to wait; partitions that are caught up go on."""
        affects_others = self._outboxes[traffic].is_crowded
        for tp in self.flights if affects_others else [part[:2] for part in ranges]:
            flight = self.flights.get(tp)
            if flight is not None and flight.fetching_since_s is not None and self._is_full(tp):
                self._paused[tp] = flight.fetching_since_s = None
                self.reader_of(flight).pause(*tp)


def _groups(ranges: Sequence[Range], unit_bytes: int) -> list[list[Range]]:
    """Group ranges into units of about this size, or of `UNIT_BYTES`."""
    groups: list[list[Range]] = []
    room = -1
    for part in ranges:
        if part.size_bytes > room:
            groups.append([])
            room = min(UNIT_BYTES, unit_bytes)
        groups[-1].append(part)
        room -= part.size_bytes
    return groups
