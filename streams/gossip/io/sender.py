"""The channel that tails our state topic from a peer's offsets and sends it."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator
from functools import partial
from typing import Final

import structlog

from connectors.log import Log, RecordRange
from schemas.errors import DwcpError, LogError
from schemas.log_trouble import LogTruncatedError, RetentionOverrunError
from schemas.registry import Record
from streams import topics
from streams.gossip.io.exchange import Exchange
from streams.gossip.io.relay import RelaySource
from streams.gossip.io.timed_encoding import encode_timed
from streams.links.channel import Channel, OutboundPort
from streams.links.control import STATE
from streams.replication import encode_batch
from streams.state.io.transfer import StateGiver
from streams.state.store import Digest
from transport.amst.traffic import Traffic
from transport.frame import FrameType
from transport.session.control import BUCKET_FLOW, STATE_FLOW
from transport.session.events import (
    Acked,
    BucketWanted,
    Established,
    Event,
    HeartbeatReceived,
    Rewound,
)

log = structlog.get_logger(__name__)

Tail = AsyncGenerator[list[RecordRange], None]

FULL_BYTES: Final = 1 << 18  # a unit of this size gains nothing by waiting for more
RETRY_S: Final = 1.0


class StateSender(Channel):
    """Sends state to one node of a peer; `log_` is the region's Kafka."""

    frames = (FrameType.RELAY,)

    def __init__(self, exchange: Exchange, log_: Log, port: OutboundPort) -> None:
        self._exchange = exchange
        self._settings = settings = exchange.settings
        self._log = log_
        self._port = port
        self._status = port.status
        flow = port.session.settings.flow
        self._controller = port.status.control.controller(
            STATE, flow.modes, flow.bandwidth_threshold
        )
        answer = partial(port.send, FrameType.RELAY)
        self._relay = RelaySource(log_, port.peer, settings.residency, answer)
        submit = partial(port.submit, BUCKET_FLOW, Traffic.CATCH_UP)
        self._giver = StateGiver(exchange.replica, submit) if settings.gives_snapshots else None
        self._next_offsets: dict[int, int] = {}
        self._end_offsets: dict[int, int] = {}
        self._credit = asyncio.Event()
        self._interrupted = asyncio.Event()  # the peer rewound us, or the session ends
        self._is_finishing = False
        self._encoding = asyncio.Lock()

    async def admit(self, log_id: str) -> None:
        """Refuse a peer whose log was replaced: our entities would undo its new writes."""
        if self._giver is not None:
            self._exchange.replica.check_origin(self._port.peer, log_id)

    async def run(self) -> None:
        """See `Channel`."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._relay.run())
            if self._giver is not None:
                tasks.create_task(self._giver.run())
            while self._next_offsets and not self._is_finishing:
                await self._send_epoch()

    async def finish(self) -> None:
        """Read no more, and wait for the unit that is being encoded."""
        self._is_finishing = True
        self._interrupt()
        async with self._encoding:
            pass

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        self._relay.on_request(record)

    def on_event(self, event: Event) -> None:
        """See `Channel`."""
        match event:
            case Established(cursors=cursors):
                self._status.acked = dict(cursors)
                self._status.troubles.clear()
                self._next_offsets = dict(cursors) if self._settings.is_replicated else {}
            case Acked(cursors=cursors):
                self._status.acked.update(cursors)
                self._credit.set()
            case Rewound(reason=reason, cursors=cursors):
                log.warning("link.rewound", peer=self._port.peer, reason=reason)
                self._status.rewinds += 1
                self._status.flows[topics.STATE].nacks += 1
                self._next_offsets = {p: at for p, at in cursors.items() if p in self._next_offsets}
                self._interrupt()
            case HeartbeatReceived(digest=digest) if digest is not None:
                self._exchange.on_digest(self._port.peer, digest)
                if self._giver is not None:
                    gone = self._exchange.left()
                    self._giver.offer_rest(Digest.from_record(digest), gone, self._port.partitions)
            case BucketWanted() if self._giver is not None:
                self._giver.on_wanted(event)

    def digest(self) -> Record:
        """See `Channel`."""
        return self._exchange.digest()

    def _interrupt(self) -> None:
        self._interrupted.set()
        self._credit.set()

    async def _send_epoch(self) -> None:
        """Send until the peer rewinds us or the session ends."""
        self._interrupted.clear()
        async with contextlib.aclosing(self._own_ranges()) as tail:
            while (ranges := await self._next(tail)) is not None:
                await self._send_unit(ranges)
        self._port.session.begin_epoch()

    async def _own_ranges(self) -> Tail:
        """Follow our log. Kafka's errors are retried here, so that other channels go on."""
        while True:
            try:
                await self._exclude_unreadable()
                offsets = self._next_offsets  # a rewind replaces this dict
                async with contextlib.aclosing(self._log.tail(topics.STATE, {**offsets})) as tail:
                    async for ranges in tail:
                        offsets.update((part.partition, part.to_offset) for part in ranges)
                        yield ranges
            except LogError as error:
                for partition in self._next_offsets:
                    self._note_trouble(partition, error)
                await asyncio.sleep(RETRY_S)

    async def _exclude_unreadable(self) -> None:
        """Drop partitions of which the peer wants an offset that our log does not have."""
        partitions = sorted(self._next_offsets)
        self._end_offsets = await self._log.end_offsets(topics.STATE, partitions)
        start_offsets = await self._log.start_offsets(topics.STATE, partitions)
        for partition, wanted in sorted(self._next_offsets.items()):
            self._status.troubles.pop(partition, None)
            start, end = start_offsets[partition], self._end_offsets[partition]
            if start <= wanted <= end:
                continue
            del self._next_offsets[partition]
            place = (topics.STATE, partition, wanted)
            if wanted > end:
                self._note_trouble(partition, LogTruncatedError(*place, end))
            elif self._giver is None:
                self._note_trouble(partition, RetentionOverrunError(*place, start))
            else:
                self._giver.offer(partition, self._port.session.identity.region, start)

    def _note_trouble(self, partition: int, error: DwcpError) -> None:
        text = f"{error.reason}: {error}"
        if text not in self._status.troubles.values():
            log.error("link.trouble", peer=self._port.peer, reason=error.reason, text=str(error))
        self._status.troubles[partition] = text

    async def _next(self, tail: Tail) -> list[RecordRange] | None:
        """Wait for records; None when interrupted."""
        records = asyncio.ensure_future(anext(tail))
        interrupted = asyncio.ensure_future(self._interrupted.wait())
        try:
            await asyncio.wait((records, interrupted), return_when=asyncio.FIRST_COMPLETED)
            return None if interrupted.done() else records.result()
        finally:
            records.cancel()
            interrupted.cancel()
            await asyncio.gather(records, interrupted, return_exceptions=True)

    async def _send_unit(self, ranges: list[RecordRange]) -> None:
        session, status = self._port.session, self._status
        while not session.has_credit and not self._interrupted.is_set():
            self._credit.clear()
            await self._credit.wait()
        if self._interrupted.is_set():
            return
        due = time.monotonic() + self._settings.flush_ms / 1_000
        ranges, withheld = self._settings.residency.withhold(ranges, status.peer)
        status.withheld += withheld
        raw = encode_batch(ranges, topics.SHIPPED_BYTES_MAX)
        is_behind = any(r.to_offset < self._end_offsets.get(r.partition, 0) for r in ranges)
        async with self._encoding:
            began_ns = time.monotonic_ns()
            unit, cpu_ns = await asyncio.to_thread(
                encode_timed, session, raw, self._controller.mode
            )
            self._port.submit(STATE_FLOW, Traffic.CATCH_UP if is_behind else Traffic.STATE, unit)
        status.note(topics.STATE, unit, len(raw), cpu_ns)
        self._controller.note(len(raw), len(unit), time.monotonic_ns() - began_ns)
        if len(raw) < FULL_BYTES:
            await asyncio.sleep(due - time.monotonic())
