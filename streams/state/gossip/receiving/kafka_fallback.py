"""Reads a peer's state topic from its own Kafka, for partitions that no link carries.

It goes on from the same offsets as the link. Each partition is read on its own, so trouble with
one leaves the others running.
"""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from functools import partial
from typing import Final

import structlog

from connectors.errors import LogDivergedError
from connectors.log import Log, RecordRange
from connectors.regions import check_owner, region_of
from connectors.retries import Retries
from connectors.timing import shielded
from schemas.errors import DwcpError, WriterFencedError
from streams import topics
from streams.federation.io.directory_store import read_published
from streams.links.status import FallbackStatus
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.forks import SharedRecords
from streams.state.gossip.receiving.peer_reviews import PeerReviews
from streams.state.gossip.reviewed_tail import ReviewedTail
from streams.state.gossip.routes import Kind, Offer, OriginPartition
from streams.state.records.conversion import without_originals

log = structlog.get_logger(__name__)

LOOK_S: Final = 5.0  # whether the peer allows a reading that it has not allowed so far


class KafkaFallback:
    """A peer's Kafka as a `LogSource`, for partitions that have had no link for `after_s`."""

    def __init__(self, exchange: Exchange, after_s: float, peer: str, log_: Log) -> None:
        self.peer = peer
        self.status = FallbackStatus()
        self._after_s = after_s
        self._exchange = exchange
        self._partitions = exchange.partitions
        self._log = log_
        self._unlinked_since_s: dict[int, float] = {}
        self._reading: set[int] = set()
        self._errors: dict[int, str] = {}
        self._published_end: int | None = None
        self._refreshed = asyncio.Event()

    def offers(self) -> Iterator[tuple[OriginPartition, Offer]]:
        """See `LogSource`."""
        for partition in self._reading:
            offer = Offer(Kind.KAFKA, self.peer, path=(self.peer,))
            yield OriginPartition(self.peer, partition), offer

    def follow_routes(self) -> None:
        """See `LogSource`."""
        self._refreshed.set()

    async def run(self) -> None:
        """Read each partition whose link has been away for long enough; until cancelled."""
        readers: dict[int, asyncio.Task[None]] = {}
        self._exchange.router.sources.append(self)
        try:
            async with asyncio.TaskGroup() as tasks:
                while await self._refreshed.wait():
                    self._refreshed.clear()
                    due = self._due_partitions()
                    for partition in readers.keys() - due:
                        readers.pop(partition).cancel()
                    for partition in due - readers.keys():
                        readers[partition] = tasks.create_task(self._keep_reading(partition))
        finally:
            self._exchange.router.sources.remove(self)

    def _due_partitions(self) -> set[int]:
        now_s, exchange = time.monotonic(), self._exchange
        self._unlinked_since_s = {
            partition: self._unlinked_since_s.get(partition, now_s)
            for partition in self._partitions.active
            if self.peer in exchange.membership.peers.linked
            and not exchange.router.has_link(OriginPartition(self.peer, partition))
        }
        return {
            p for p, since_s in self._unlinked_since_s.items() if now_s - since_s >= self._after_s
        }

    async def _keep_reading(self, partition: int) -> None:
        # A fenced partition is given up, so a later reading does not use its writer.
        errors = (DwcpError, WriterFencedError)
        retries = Retries("fallback.failed", on=errors, has_own_status=True, peer=self.peer)
        try:
            while True:
                with retries.attempt():
                    await self._read(partition)
                self._note(partition, error=retries.trouble)
                if isinstance(retries.error, LogDivergedError):  # a retry would not notice it again
                    await asyncio.Event().wait()
                await retries.pause(LOOK_S)
        finally:
            self._note(partition)

    async def _read(self, partition: int) -> None:
        """Copy a partition for as long as its region allows it."""
        check_owner(self.peer, await region_of(self._log))
        if not await self._is_replicated():
            return
        ids = await self._log.topic_ids([topics.STATE])
        await self._exchange.histories.note_origin(self.peer, ids[topics.STATE])
        offset = self._partitions.cursors(self.peer).get(partition)
        if offset is None:
            return
        shared = SharedRecords(self._log, self.peer, self._exchange.region)
        if last := self._partitions.get(partition).last_records.get(self.peer):
            shared.last[partition] = last
        await shared.check(partition)
        await self._log.read(topics.STATE, partition, offset, offset)  # fails if it has expired
        log.warning("fallback.began", peer=self.peer, partition=partition)
        self._note(partition, is_reading=True)
        reviews = PeerReviews(self._exchange, self.peer, partial(self._note_blocked, partition))
        progress = self._partitions.view.progress
        reader = ReviewedTail(self._log, {partition: offset}, reviews.ask, progress)
        async with contextlib.aclosing(reader.follow()) as tail:
            try:
                async for ranges in tail:
                    if not await self._is_replicated():
                        return
                    await shared.follow(ranges)
                    reviews.note_copied(*ranges)
                    await self._append(ranges)
                    if partition in self._errors:
                        self._note(partition, is_reading=True)
            except LogDivergedError:
                await shared.check(partition)  # its error names the remedy
                raise

    async def _is_replicated(self) -> bool:
        """Look at the peer's switch and rules. After a fetch, they are as new as its records."""
        end = (await self._log.end_offsets(topics.REGION))[0]
        if end != self._published_end:
            if update := await read_published(self.peer, self._log):
                self._exchange.membership.hear_entry(self.peer, update)
                await self._exchange.membership.store.save()
            self._published_end = end
        entry = self._exchange.membership.directory.entries.get(self.peer)
        return entry is None or entry.is_replicated

    async def _append(self, ranges: list[RecordRange]) -> None:
        region = self._exchange.region
        for part in self._exchange.policy(self.peer, region).residency.withhold(ranges, region)[0]:
            # A link leaves out what is larger, too: the origin writes it to its dead letters.
            records = [r for r in part.records if r.size_bytes <= topics.SHIPPED_BYTES_MAX]
            shipped = without_originals(part._replace(records=records))
            count = await self._append_shielded(shipped)
            self.status.records += count

    def _note_blocked(self, partition: int, offset: int) -> None:
        text = (
            f"offset {offset} of {topics.STATE}/{partition} waits for its review: "
            f"start a node in {self.peer}"
        )
        self._note(partition, is_reading=True, error=text)

    def _note(self, partition: int, *, is_reading: bool = False, error: str = "") -> None:
        self._reading.discard(partition)
        self._errors.pop(partition, None)
        if is_reading:
            self._reading.add(partition)
        if error:
            self._errors[partition] = error
        self.status.state = "copying" if self._reading else "failed" if self._errors else "ready"
        self.status.error = "; ".join(sorted(set(self._errors.values())))
        self._exchange.wake()

    async def _append_shielded(self, part: RecordRange) -> int:
        """Append a range even if we are cancelled meanwhile, or the next route would repeat it."""
        owned = self._partitions.get(part.partition)
        appending = asyncio.ensure_future(owned.replicas.append(self.peer, part))
        try:
            return await shielded(appending)
        except asyncio.CancelledError:
            await asyncio.gather(appending, return_exceptions=True)
            raise
