"""Hashes a partition of another region and its counterpart here in the same way.

The first query proposes a `Hashing`. The peer adds what its own rule and registry say, and names
the one that it has used. A release before 0.6.0 names none, and we then hash as it does.
"""

import asyncio
import contextlib

from connectors.log import TopicPartition
from streams.links.io.queries import QueryError
from streams.mirror.inspection.alignment import Digest, Window
from streams.mirror.inspection.hashing import LEGACY, WHOLE, WITHOUT_POSSIBLE_IDS, Hashing
from streams.mirror.inspection.inspector import BYTES_PER_RECORD, RECORDS_MAX, Inspector, LogRange


class LogPair:
    """The two logs of one comparison. Its coroutines raise LogError.

    Read `theirs` before `ours` where the order is free: that saves a round trip.

    Args:
        region: The other region; `tp` is the partition there, and `topic` its topic here.
        needs_keys: The caller relies on `Digest.key`. An older release confuses binary keys, so it
            is asked for its records instead of their hashes.
    """

    def __init__(
        self,
        inspector: Inspector,
        region: str,
        tp: TopicPartition,
        topic: str,
        *,
        needs_keys: bool = False,
    ) -> None:
        self._inspector = inspector
        self._region = region
        self._no_offsets = LogRange(*tp, 0, 0)
        self._topic = topic
        self._needs_keys = needs_keys
        self._hashing: Hashing | None = None
        self._reads_records = False

    async def hashing(self) -> Hashing:
        """Return how both logs are hashed."""
        if self._hashing is None:
            await self.theirs(self._no_offsets)
        assert self._hashing is not None, "the first window settles it"
        return self._hashing

    async def ours(self, range_: LogRange, limit: int = RECORDS_MAX) -> Window:
        """See `Inspector.window`."""
        return await self._inspector.own_window(range_, limit, await self.hashing())

    async def theirs(self, range_: LogRange, limit: int = RECORDS_MAX) -> Window:
        """See `Inspector.window`."""
        inspector = self._inspector
        if self._hashing is None:
            proposed = await inspector.add_own_ids(self._region, self._topic, WHOLE)
            window, used = await inspector.ask_window(
                self._region, range_, limit, proposed, is_proposal=True
            )
            self._hashing = await self._settle(proposed, used)
            if self._hashing == used:
                return window
        if self._reads_records:
            return await self._hash_records(range_, limit, self._hashing)
        window, used = await inspector.ask_window(self._region, range_, limit, self._hashing)
        if used != self._hashing:
            raise QueryError(f"an older node of {self._region} has taken over: try again")
        return window

    async def _settle(self, proposed: Hashing, used: Hashing) -> Hashing:
        if used == LEGACY and self._needs_keys:
            # Releases before 0.4.0 send no records, and a residency rule may forbid it.
            with contextlib.suppress(QueryError):
                await self._inspector.page(self._region, self._no_offsets)
                self._reads_records = True
                return WITHOUT_POSSIBLE_IDS  # it does not say whether its rule translates
        if proposed == WHOLE:  # the peer may be the one that translates
            return await self._inspector.add_own_ids(self._region, self._topic, used)
        return used

    async def _hash_records(self, range_: LogRange, limit: int, hashing: Hashing) -> Window:
        bounds = await self._inspector.bounds(self._region, *range_[:2])
        end = bounds.last_stable_offset
        if range_.end is not None:
            end = min(range_.end, bounds.high_watermark)
        offset = range_.start
        room_bytes = limit * BYTES_PER_RECORD
        digests: list[Digest] = []
        while offset < end and len(digests) < limit and room_bytes > 0:
            page = await self._inspector.page(self._region, LogRange(*range_[:2], offset, end))
            for records in page.records():
                digests += map(hashing.digest, records)
                await asyncio.sleep(0)  # hashing must not hold up heartbeats
            room_bytes -= sum(map(len, page.batches))
            offset = end if page.is_last else page.next_offset
        return Window(digests, max(0, end - offset))
