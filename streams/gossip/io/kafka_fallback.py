"""Reads a peer's Kafka directly while no link to the peer is open, and hands back to the link.

The copy goes on from the same offsets as the link, and ends before a link's session begins, as an
older session of the same peer does. So nothing is lost and nothing is there twice.
"""

import asyncio
import contextlib
from dataclasses import dataclass
from typing import Final

import structlog

from connectors.log import Log, RecordRange
from connectors.regions import check_owner, region_of
from schemas.errors import DwcpError
from streams import topics
from streams.gossip.io.direct_copy import DirectCopy, finished
from streams.gossip.io.exchange import Exchange
from streams.links.status import FallbackStatus
from streams.state.io.replica import Replica

log = structlog.get_logger(__name__)

WATCH_S: Final = 1.0
RETRY_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class FallbackSettings:
    """What the fallbacks of a node share.

    Attributes:
        after_s: How long a peer has to be without a link.
        exchange: Lets sessions and direct copies in, never both for the same peer.
    """

    after_s: float
    exchange: Exchange
    replica: Replica


class KafkaFallback:
    """The fallback for one peer.

    Args:
        settings: Of the node.
        peer: The region.
        log_: Its Kafka.
    """

    def __init__(self, settings: FallbackSettings, peer: str, log_: Log) -> None:
        self._settings = settings
        self._log = log_
        self.peer = peer
        self.status = FallbackStatus()

    async def run(self) -> None:
        """Copy whenever the link has been away for long enough; until cancelled."""
        loop = asyncio.get_running_loop()
        linked_s = loop.time()
        while True:
            await asyncio.sleep(WATCH_S)
            has_left = self.peer not in self._settings.replica.regions
            if has_left or self._settings.exchange.has_session(self.peer):
                linked_s = loop.time()
                self.status.state, self.status.error = "ready", ""
            elif loop.time() - linked_s >= self._settings.after_s and self._settings.replica.held:
                try:
                    await self._copy()
                except* DwcpError as group:
                    error = group.exceptions[0]
                    self.status.state, self.status.error = "failed", str(error)
                    log.warning("fallback.failed", peer=self.peer, error=str(error))
                    await asyncio.sleep(RETRY_S)

    async def _copy(self) -> None:
        """Copy until a session of the peer comes, or our partitions move."""
        check_owner(self.peer, await region_of(self._log))
        ids = await self._log.topic_ids([topics.STATE])
        await self._settings.replica.note_origin(self.peer, ids[topics.STATE])
        await self._settings.exchange.end_copies(self.peer)  # a relay brings no copied topics
        if self._settings.exchange.has_session(self.peer):
            return  # a link began while we asked
        copy = DirectCopy(self.peer)
        held = self._settings.replica.held
        self.status.state, self.status.error = "copying", ""
        log.warning("fallback.began", peer=self.peer, text="no link: reading the peer's Kafka")
        with self._settings.exchange.copying(copy):
            async with asyncio.TaskGroup() as tasks:
                jobs = [
                    tasks.create_task(self._take_state(held)),
                ]
                await copy.ending.wait()
                for job in jobs:
                    job.cancel()
        self.status.state = "ready"
        log.info("fallback.ended", peer=self.peer)

    async def _take_state(self, partitions: frozenset[int]) -> None:
        cursors = self._settings.replica.cursors(self.peer)
        positions = {p: offset for p, offset in cursors.items() if p in partitions}
        async with contextlib.aclosing(self._log.tail(topics.STATE, positions)) as tail:
            async for ranges in tail:
                self.status.records += await finished(self._append(ranges))

    async def _append(self, ranges: list[RecordRange]) -> int:
        count = 0
        residency, region = (
            self._settings.exchange.settings.residency,
            self._settings.replica.region,
        )
        for part in residency.withhold(ranges, region)[0]:
            # A link leaves out what is larger, too: the origin writes it to its dead letters.
            records = [r for r in part.records if r.size_bytes <= topics.SHIPPED_BYTES_MAX]
            shipped = part._replace(records=records)
            count += await self._settings.replica.take_in(self.peer, shipped)
        return count
