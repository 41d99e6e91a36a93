"""Reads our region's `dwcp.state` for one session, from where the peer wants it."""

import asyncio
import contextlib
from collections.abc import Callable

import structlog

from connectors.errors import CorruptBatchError, LogDivergedError, TopicIdChangedError
from connectors.log import Log, RecordRange
from connectors.retries import PAUSE_MAX_S
from schemas.errors import (
    DwcpError,
    LogError,
)
from schemas.log_trouble import LogForkedError, LogTruncatedError, RetentionOverrunError
from streams import topics
from streams.links.channel import OutboundPort
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.forks import ForkCheck
from streams.state.gossip.reviewed_tail import ReviewedTail
from streams.state.gossip.sending.outbox import Outbox
from streams.state.records.previews import Reviewed
from streams.state.repair.giver import StateGiver

log = structlog.get_logger(__name__)


class OwnLogReader:
    """Each partition is read until something is wrong with it. The others then go on.

    Args:
        forks: Checks that our log still has the last records that the peer took of it.
        giver: Offers entities in place of records that have expired.
        ask_owner: Says how far a partition's records are reviewed, and so may be sent.

    Attributes:
        next_offsets: What to read next, for each partition that is still read.
        gives_state: Whether the peer may have our entities.
    """

    def __init__(
        self,
        exchange: Exchange,
        log_: Log,
        port: OutboundPort,
        forks: ForkCheck,
        giver: StateGiver,
        ask_owner: Callable[[RecordRange], Reviewed | None],
    ) -> None:
        self.next_offsets: dict[int, int] = {}
        self.gives_state = exchange.settings.gives_snapshots and exchange.membership.is_replicated
        self._membership = exchange.membership
        self._progress = exchange.view.progress
        self._confirm = exchange.membership.lease.guard()
        self._log = log_
        self._port = port
        self._status = port.status
        self._forks = forks
        self._giver = giver
        self._ask_owner = ask_owner
        self._checked = asyncio.Event()
        self._end_offsets: dict[int, int] = {}  # when reading began: what is before is backlog
        self._overruns: dict[int, RetentionOverrunError] = {}  # where state replaces our log

    async def check_forks(self, peer_log_id: str) -> None:
        """Stop the partitions whose log is not the one that the peer knows; `read` waits for it."""
        self._forks.tell(peer_log_id)
        for error in await self._forks.run():
            self.next_offsets.pop(error.partition, None)
            self._note_trouble(error.partition, error)
        self._checked.set()

    def report_overruns(self) -> None:
        """Say anew for which expired records the peer cannot have entities instead."""
        for partition in self._overruns:
            self._report_overrun(partition)

    async def read(self, outbox: Outbox, offsets: dict[int, int]) -> None:
        """Follow our log. Kafka's errors are retried here, so that other channels go on."""
        await self._checked.wait()
        while offsets:
            try:
                await self._exclude_unreadable(offsets)
                reviewed = ReviewedTail(self._log, offsets, self._ask_owner, self._progress)
                async with contextlib.aclosing(reviewed.follow()) as tail:
                    async for ranges in tail:
                        await self._confirm()
                        await self._forks.shared.follow(ranges)
                        offsets.update((part.partition, part.to_offset) for part in ranges)
                        allowed, withheld = self._membership.residency.withhold(
                            ranges, self._port.peer
                        )
                        self._status.withheld += withheld
                        is_backlog = any(
                            r.to_offset < self._end_offsets[r.partition] for r in ranges
                        )
                        if allowed:
                            outbox.add(allowed, is_backlog=is_backlog)
                            await outbox.room()
            except LogForkedError as error:
                del offsets[error.partition]
                self._note_trouble(error.partition, error)
                await self._forks.stop([error])
            except (LogDivergedError, TopicIdChangedError, CorruptBatchError) as error:
                # Reading on from the same offset would pass off another log as this one.
                failed: int | None = getattr(error, "partition", None)  # see `for_partition`
                for partition in list(offsets) if failed is None else [failed]:
                    offsets.pop(partition, None)
                    self._note_trouble(partition, error)
            except LogError as error:
                for partition in offsets:
                    self._note_trouble(partition, error)
                await asyncio.sleep(PAUSE_MAX_S)

    async def _exclude_unreadable(self, offsets: dict[int, int]) -> None:
        """Drop partitions of which the peer wants an offset that our log does not have."""
        partitions = sorted(offsets)
        self._end_offsets = await self._log.end_offsets(topics.STATE, partitions)
        start_offsets = await self._log.start_offsets(topics.STATE, partitions)
        for partition, wanted in sorted(offsets.items()):
            self._status.troubles.pop(partition, None)
            start, end = start_offsets[partition], self._end_offsets[partition]
            if wanted > end:  # a lost marker can hide offsets that the peer has passed
                end = (await self._log.high_watermarks(topics.STATE, [partition]))[partition]
            if start <= wanted <= end:
                continue
            del offsets[partition]
            place = (topics.STATE, partition, wanted)
            if wanted > end:
                self._note_trouble(partition, LogTruncatedError(*place, end))
            elif not self.gives_state:
                self._note_trouble(partition, RetentionOverrunError(*place, start))
            else:
                self._giver.offer(partition, self._port.session.identity.region, start)
                self._overruns[partition] = RetentionOverrunError(*place, start)
                self._report_overrun(partition)

    def _note_trouble(self, partition: int, error: DwcpError, advice: str = "") -> None:
        text = f"{error.reason}: {error}{advice}"
        if text not in self._status.troubles.values():
            log.error("link.trouble", peer=self._port.peer, reason=error.reason, text=str(error))
        self._status.troubles[partition] = text

    def _report_overrun(self, partition: int) -> None:
        """Expired records are trouble only while the peer cannot have the state instead."""
        error = self._overruns[partition]
        if blocked := self._giver.refusal(partition):
            self._note_trouble(partition, error, f"; {blocked.text}: {blocked.remedy}")
        else:
            self._status.troubles.pop(partition, None)
