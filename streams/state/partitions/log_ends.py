"""The end offsets of `dwcp.state`, with one request for all of a node's partitions.

Each batch of other regions' records waits for the end offset of our own log. One agent applies all
partitions in turn, so a request for each would delay a change by a round trip for every partition.
"""

import asyncio
import math
import time
from collections.abc import Collection
from typing import Final

from connectors.log import Log
from schemas.errors import LogError
from streams.topics import STATE

SHARED_TIMEOUT_S: Final = 1.0
# A partition without a leader fails the shared request. For so long, each then asks for itself.
SEPARATE_S: Final = 30.0
_POLL_S: Final = (0.002, 0.1)  # at first, when a commit's marker is usually on its way, and at most


class LogEnds:
    """Remembers the last answer. `partitions` is a live view of those that the node owns."""

    def __init__(self, log_: Log, partitions: Collection[int]) -> None:
        self._log = log_
        self._partitions = partitions
        self._end_offsets: dict[int, int] = {}
        self._asked_s = self._separate_until_s = -math.inf

    async def now(self, partition: int) -> int:
        """Ask for one partition's end offset; raises `LogError`."""
        return (await self._log.end_offsets(STATE, [partition]))[partition]

    async def decided(self, partition: int) -> int:
        """Wait for the transactions that are open now, and return an end offset behind them."""
        tp, high_watermark, delay_s = (STATE, partition), None, _POLL_S[0]
        while True:
            bounds = (await self._log.partition_offsets([tp]))[tp]
            if isinstance(bounds, LogError):
                raise bounds
            high_watermark = bounds.high_watermark if high_watermark is None else high_watermark
            if bounds.last_stable_offset >= high_watermark:
                return bounds.last_stable_offset
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, _POLL_S[1])

    async def after(self, partition: int, moment_s: float) -> int:
        """Return an end offset that was asked for after a moment of `time.monotonic`."""
        if self._asked_s <= moment_s or partition not in self._end_offsets:
            now_s = time.monotonic()
            if now_s < self._separate_until_s:
                return await self.now(partition)
            try:
                async with asyncio.timeout(SHARED_TIMEOUT_S):
                    end_offsets = await self._log.end_offsets(STATE, {partition, *self._partitions})
            except (LogError, TimeoutError):
                self._separate_until_s = now_s + SEPARATE_S
                return await self.now(partition)
            self._end_offsets, self._asked_s = end_offsets, now_s
        return self._end_offsets[partition]
