"""Follows a region's `dwcp.state` as other regions get it: see `records.previews`.

A partition that waits for a verdict holds up no other.
"""

import asyncio
import contextlib
from bisect import bisect_right
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Final

from connectors.log import Log, RecordRange
from connectors.records import record_sizes
from streams.state.gossip.review_queue import ReviewQueue
from streams.state.partitions.progress import Progress
from streams.state.records.previews import PREVIEW_OFFSET, Reviewed
from streams.topics import STATE

CATCH_UP_S: Final = 1.0  # that a burst waits for the owner, rather than being read twice
GROUP_BYTES: Final = 512 << 10  # as in `Log.tail`: a link sends each group in one unit

AskOwner = Callable[[RecordRange], Reviewed | None]
"""Says how far the partition of some held records is reviewed; see `ReviewQueue.note_reviewed`."""


class ReviewedTail:
    """One reader from some offsets on. `progress` tells when the owner's answer may change."""

    def __init__(
        self, log_: Log, offsets: Mapping[int, int], ask_owner: AskOwner, progress: Progress
    ) -> None:
        self._log = log_
        self._offsets = dict(offsets)
        self._ask_owner = ask_owner
        self._progress = progress
        self._queues = {partition: ReviewQueue(partition) for partition in offsets}
        self._fetch: asyncio.Future[list[RecordRange]] | None = None

    async def follow(self) -> AsyncGenerator[list[RecordRange], None]:
        """As `Log.tail`, with previews."""
        async with contextlib.aclosing(self._log.tail(STATE, self._offsets)) as tail:
            try:
                while True:
                    await self._read_dropped()
                    if ready := self._ready_queues():
                        for group in _in_groups([queue.take() for queue in ready]):
                            yield group
                    else:
                        for part in await self._next_ranges(tail):
                            self._queues[part.partition].add(part)
            finally:
                if self._fetch is not None:
                    self._fetch.cancel()
                    await asyncio.gather(self._fetch, return_exceptions=True)

    def _ready_queues(self) -> list[ReviewQueue]:
        filled = [queue for queue in self._queues.values() if not queue.is_empty]
        for queue in filled:
            queue.note_reviewed(self._ask_owner(queue.held))
        return [queue for queue in filled if queue.is_ready]

    async def _read_dropped(self) -> None:
        for partition, queue in self._queues.items():
            while queue.is_empty and queue.dropped:
                span = queue.dropped.popleft()
                queue.hold(await self._log.read(STATE, partition, span.from_offset, span.to_offset))

    async def _next_ranges(
        self, tail: AsyncGenerator[list[RecordRange], None]
    ) -> list[RecordRange]:
        """Return the next fetch, or nothing as soon as held records have their verdicts."""
        queues = self._queues.values()
        if full := [queue for queue in queues if queue.is_full]:
            if await self._progress.until(lambda: bool(self._ready_queues()), CATCH_UP_S):
                return []
            for queue in full:
                queue.begin_dropping()
        if self._fetch is None:
            if all(queue.is_empty for queue in queues):
                return await anext(tail)
            self._fetch = asyncio.ensure_future(anext(tail))
            self._fetch.add_done_callback(lambda _: self._progress.happened())
        fetch = self._fetch
        await self._progress.until(lambda: fetch.done() or bool(self._ready_queues()), None)
        if not fetch.done():
            return []
        self._fetch = None
        return fetch.result()


def _in_groups(ranges: Iterable[RecordRange]) -> Iterator[list[RecordRange]]:
    """As `group_ranges`. A cut leaves the offset of a change to the range that has the change."""
    group: list[RecordRange] = []
    room_bytes = GROUP_BYTES
    for partition, from_offset, to_offset, records in ranges:
        before = [0, *accumulate(record_sizes(records))]  # the bytes before each record
        start, start_offset = 0, from_offset
        while True:
            fitting = bisect_right(before, before[start] + room_bytes) - 1
            stop = max(fitting, start if group else start + 1)
            if stop >= len(records):
                break
            if cut := records[start:stop]:
                offsets = (r.offset + 1 for r in reversed(cut) if r.offset != PREVIEW_OFFSET)
                next_offset = next(offsets, start_offset)
                group.append(RecordRange(partition, start_offset, next_offset, cut))
                start, start_offset = stop, next_offset
            yield group
            group, room_bytes = [], GROUP_BYTES
        room_bytes -= before[-1] - before[start]
        group.append(RecordRange(partition, start_offset, to_offset, records[start:]))
    yield group
