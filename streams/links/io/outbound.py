"""One session of a sender: tails our log from the peer's cursors and ships it."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Mapping
from functools import partial
from typing import Final

import structlog

from connectors.log import RecordRange
from schemas.errors import DwcpError, LinkClosedError, LinkError
from schemas.log_trouble import LogTruncatedError, RetentionOverrunError
from schemas.registry import Record
from streams import topics
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.io.relay import RelaySource
from streams.links.io.timed_encoding import encode_timed
from streams.mirror.io.source import MirrorSource
from streams.move.io.sending import MoveLink
from streams.replication import encode_batch
from streams.state.io.transfer import StateGiver
from streams.state.store import Digest
from transport.aio.connection import dial, flush_control, pump_control
from transport.aio.sending import SendStream, SendStreams
from transport.aio.stream_pool import StreamPool, Target
from transport.aio.wire import Wire
from transport.amst.scheduler import SendScheduler
from transport.amst.traffic import Traffic
from transport.frame import FrameType
from transport.session.control import (
    BASELINE_FLOW,
    BASELINE_WINDOW_BYTES,
    BUCKET_FLOW,
    BUCKET_UNIT_BYTES_MAX,
    MIRROR_FLOWS,
    MIRROR_UNIT_BYTES_MAX,
    MOVE_FLOW,
    MOVE_WINDOW_BYTES,
    STATE_FLOW,
)
from transport.session.events import (
    Acked,
    BucketWanted,
    Established,
    Event,
    HeartbeatDue,
    HeartbeatReceived,
    MirrorMessage,
    MoveAnswered,
    PeerLeft,
    RelayMessage,
    Reported,
    Rewound,
    VerifyMessage,
)
from transport.session.outbound import OutboundSession

log = structlog.get_logger(__name__)

Tail = AsyncGenerator[list[RecordRange], None]

UNBOUNDED: Final = 1 << 62  # the state flow: the peer's credit bounds it
FULL_BYTES: Final = 1 << 18  # of a unit that gathers no more if it waits


class OutboundLink:
    """One session of a sender.

    Attributes:
        session: The session.
        keeper: Its data streams; `keeper.streams` has their sockets, counters and queues.
        status: Peer, address, and what comes of it.
        ended: Set when the session is over.
    """

    def __init__(self, outgoing: OutboundSettings) -> None:
        self._outgoing = outgoing
        self.status = outgoing.status
        self._control: Wire | None = None
        self.session = OutboundSession(
            outgoing.identity(), outgoing.status.peer, outgoing.settings, time.monotonic_ns()
        )
        self.session.use_baseline(outgoing.baseline(outgoing))
        scheduler = SendScheduler(outgoing.streams.limits)
        scheduler.open_flow(STATE_FLOW, UNBOUNDED)
        scheduler.open_flow(BASELINE_FLOW, BASELINE_WINDOW_BYTES)
        for flow in MIRROR_FLOWS.values():
            scheduler.open_flow(flow, MIRROR_UNIT_BYTES_MAX)
        scheduler.open_flow(MOVE_FLOW, MOVE_WINDOW_BYTES)
        scheduler.open_flow(BUCKET_FLOW, BUCKET_UNIT_BYTES_MAX)
        replica = outgoing.replica
        self._relay = RelaySource(
            outgoing.log, outgoing.status.peer, outgoing.residency, self._answer_relay
        )
        self._giver = None if replica is None else StateGiver(replica, self._submit_bucket)
        self._images: MoveLink | None = None
        self._mirror: MirrorSource | None = None
        self._mirror_requests: list[Record] = []  # that came before it began
        self._questions: asyncio.Queue[Record] = asyncio.Queue()  # of a peer that compares
        self._streams = SendStreams(scheduler, outgoing.streams.options, self._on_stream_end)
        target = Target(outgoing.status.peer, outgoing.tls, self.session.attach)
        self.keeper = StreamPool(self._streams, target, outgoing.streams, outgoing.status.address)
        self._opened_before = outgoing.links.opened_count
        self._baseline = 0  # name of the one that is under way
        self.ended = asyncio.Event()
        self._opened = asyncio.Event()
        self._credit = asyncio.Event()
        self._reported = asyncio.Event()
        self._turned = asyncio.Event()  # sent back by the peer, or asked to stop
        self._is_stopping = ""
        self._wire_noted = self._copied_noted = 0
        self._cursors: dict[int, int] = {}
        self._given: set[int] = set()  # partitions whose log begins behind what the peer wants
        self._ends: dict[int, int] = {}

    @property
    def drain_s(self) -> float:
        """How long an end in order may take."""
        return self._outgoing.streams.drain_ms / 1_000

    def stop(self, text: str) -> bool:
        """End in order: what is under way arrives, then goodbye; False if it was never open."""
        self._is_stopping = text
        self._turned.set()
        self._credit.set()
        return self._opened.is_set()

    def offer_baseline(self) -> None:
        """Ship `PeerLinks.baseline`, unless this session does so."""
        found = self._outgoing.links.baseline
        if found is not None and found[0] != self._baseline:
            self._baseline, record = found
            self._streams.submit(BASELINE_FLOW, Traffic.BULK, record)
            self._flush()

    async def run(self) -> None:
        """Dial, shake hands, ship, until something fails or `stop` is called."""
        outgoing = self._outgoing
        try:
            async with asyncio.TaskGroup() as tasks:
                if not await self._open(tasks):
                    return
                helpers = [tasks.create_task(self.keeper.run())]
                if outgoing.steer is not None:
                    helpers.append(tasks.create_task(outgoing.steer(self)))
                if outgoing.mirror is not None:
                    link = (self._answer_mirror, self._submit_mirror)
                    shipping = outgoing.mirror.ship(self.status.peer, link, self._begin_mirror)
                    helpers.append(tasks.create_task(shipping))
                if outgoing.verifier is not None:
                    answering = outgoing.verifier.serve(self._questions, self._answer_question)
                    helpers.append(tasks.create_task(answering))
                helpers.append(tasks.create_task(self._relay.run()))
                if self._giver is not None:
                    helpers.append(tasks.create_task(self._giver.run()))
                self.offer_baseline()
                self._ends = await outgoing.log.end_offsets(topics.STATE)
                self._leave_out_trouble(await outgoing.log.start_offsets(topics.STATE))
                await self._ship()
                await self._drain()
                for helper in (*helpers, self._pump):
                    helper.cancel()
        finally:
            outgoing.links.remove(self)
            if outgoing.mover is not None and self._images is not None:
                outgoing.mover.close_link(self.status.peer, self._images)
            self.ended.set()
            self.session.say_goodbye(self._is_stopping or "the session starts over")
            if self._control is not None:
                with contextlib.suppress(LinkError):  # it ended in another way before
                    flush_control(self.session, self._control)
            self._note_wire()
            await self._streams.close()
            if self._control is not None:
                await self._control.finish()

    def _begin_mirror(self, source: MirrorSource) -> None:
        self._mirror = source
        for request in self._mirror_requests:
            source.on_request(request)
        self._mirror_requests.clear()

    def _answer_mirror(self, answer: Record) -> None:
        self.session.send_long(FrameType.MIRROR, answer)
        self._flush()

    def _answer_question(self, answer: Record) -> None:
        self.session.send_long(FrameType.VERIFY, answer)
        self._flush()

    def _answer_relay(self, answer: Record) -> None:
        self.session.send_long(FrameType.RELAY, answer)
        self._flush()

    def _offer_rest(self, digest: Record) -> None:
        if self._giver is not None:
            shared = self.status.acked.keys()
            gone = self._outgoing.identity().left
            self._giver.offer_rest(Digest.from_record(digest), gone, shared)

    def _submit_bucket(self, unit: bytes) -> None:
        self._streams.submit(BUCKET_FLOW, Traffic.CATCH_UP, unit)
        self._flush()
        self._note_wire()

    def _submit_mirror(self, traffic: Traffic, unit: bytes) -> None:
        self._streams.submit(MIRROR_FLOWS[traffic], traffic, unit)
        self._flush()

    async def _open(self, tasks: asyncio.TaskGroup) -> bool:
        """Open the session; not when another one was opened meanwhile, perhaps with this node."""
        outgoing, status = self._outgoing, self.status
        timeout_s = outgoing.streams.connect_ms / 1_000
        self._control = await dial(status.address, timeout_s, outgoing.tls, status.peer)
        async with outgoing.links.opening:
            if outgoing.links.opened_count != self._opened_before:
                self._control.close()  # without the HELLO that waits: it would end the other one
                return False
            session = self.session
            self._pump = tasks.create_task(
                pump_control(session, self._control, session.receive_control, self._handle)
            )
            await self._opened.wait()
            outgoing.links.add(self)
            return True

    def _flush(self) -> None:
        if self._control is not None and not self._control.is_closing:
            flush_control(self.session, self._control)
            urgent = self._streams.urgent_to_send()
            if urgent:
                self._control.write(urgent)
                self.status.wire_bytes += len(urgent)

    async def _handle(self, event: Event) -> None:
        match event:
            case Established():
                self._on_established(event)
            case Acked(cursors=cursors):
                self.status.acked.update(cursors)
                self._note_wire()
                self._credit.set()
            case Rewound(reason=reason, cursors=cursors):
                log.warning("link.rewound", peer=self.status.peer, reason=reason)
                self.status.rewinds += 1
                self.status.flows[topics.STATE].nacks += 1
                self._cursors = self._without_trouble(cursors)
                self._turned.set()
                self._credit.set()
            case HeartbeatDue():
                wall_ms = time.time_ns() // 1_000_000
                digest = self._outgoing.digest()
                self.session.send_heartbeat(digest, wall_ms, time.monotonic_ns())
            case HeartbeatReceived(digest, rtt_ms, ahead_ms):
                self.status.rtt_ms, self.status.clock_ahead_ms = rtt_ms, ahead_ms
                if digest is not None:
                    self._outgoing.on_digest(self.status.peer, digest)
                    self._offer_rest(digest)
            case VerifyMessage() | BucketWanted() | RelayMessage():
                self._on_question(event)
            case PeerLeft(text=text):
                self.status.state = "down"  # in order, not cut
                raise LinkClosedError(f"the peer said goodbye: {text}")
            case _:
                self._handle_data(event)

    def _on_question(self, event: VerifyMessage | BucketWanted | RelayMessage) -> None:
        match event:
            case BucketWanted():
                if self._giver is not None:
                    self._giver.on_wanted(event)
            case VerifyMessage(record=record) if record is not None:
                self._questions.put_nowait(record)
            case RelayMessage(record=record) if record is not None:
                self._relay.on_request(record)

    def _handle_data(self, event: Event) -> None:
        match event:
            case Reported(reports=reports):
                self._streams.on_reports(reports)
                self._reported.set()
                self._flush()
                if self._baseline and self._streams.is_flow_done(BASELINE_FLOW):
                    self._outgoing.links.note_taken(self._baseline)
                    self._baseline = 0
            case MirrorMessage(record=record) if record is not None:
                if self._mirror is None:
                    self._mirror_requests.append(record)
                else:
                    self._mirror.on_request(record)
            case MoveAnswered(record=record) if self._images is not None:
                self._images.on_answer(record)

    def _on_established(self, event: Established) -> None:
        status = self.status
        assert self._control is not None, "an answer on a connection"
        if self._outgoing.replica is not None:  # our state would remove writes of a new log
            self._outgoing.replica.check_origin(event.region, event.log_id)
        status.state, status.error, status.node = "up", "", event.node
        status.is_encrypted = self._control.is_encrypted
        status.sessions += 1
        status.acked = dict(event.cursors)
        self._cursors = dict(event.cursors) if self._outgoing.ships_state else {}
        log.info("link.up", peer=event.region, node=event.node, cursors=status.acked)
        if event.config_differs:
            log.warning("link.config_differs", peer=event.region)
        if self._outgoing.mover is not None:
            self._images = self._outgoing.mover.open_link(
                event.region, event.node, partial(self._streams.submit, MOVE_FLOW, Traffic.BULK)
            )
        self._opened.set()

    def _note_wire(self) -> None:
        sent = self._streams.sent_bytes
        self.status.wire_bytes += sent - self._wire_noted
        self._wire_noted = sent
        if self._mirror is not None:
            copied = self._mirror.shipped_bytes
            self.status.copied_bytes += copied - self._copied_noted
            self._copied_noted = copied

    def _on_stream_end(self, stream: SendStream) -> None:
        self.keeper.on_stream_end(stream)

    def _leave_out_trouble(self, starts: Mapping[int, int]) -> None:
        """Ship nothing of a partition of which the peer wants what our log does not have."""
        self.status.troubles.clear()
        for partition, wanted in sorted(self._cursors.items()):
            start, end = starts[partition], self._ends[partition]
            if start <= wanted <= end:
                continue
            if wanted < start and self._giver is not None:
                self._giver.offer(partition, self.session.identity.region, start)
                self._given.add(partition)
                continue
            if wanted > end:
                error: DwcpError = LogTruncatedError(topics.STATE, partition, wanted, end)
            else:
                error = RetentionOverrunError(topics.STATE, partition, wanted, start)
            self.status.troubles[partition] = f"{error.reason}: {error}"
            log.error("link.trouble", peer=self.status.peer, reason=error.reason, text=str(error))
        self._cursors = self._without_trouble(self._cursors)

    def _without_trouble(self, cursors: Mapping[int, int]) -> dict[int, int]:
        left_out = self._given | self.status.troubles.keys()
        return {p: at for p, at in cursors.items() if p not in left_out}

    async def _ship(self) -> None:
        while not self._is_stopping:
            self._turned.clear()
            tail = self._outgoing.log.tail(topics.STATE, dict(self._cursors))
            try:
                while not self._turned.is_set():
                    ranges = await self._next(tail)
                    if ranges is not None:
                        await self._ship_unit(ranges)
            finally:
                await tail.aclose()
            self.session.begin_epoch()

    async def _next(self, tail: Tail) -> list[RecordRange] | None:
        """Wait for records, or for something else to do: then None."""
        records = asyncio.ensure_future(anext(tail))
        turned = asyncio.ensure_future(self._turned.wait())
        try:
            await asyncio.wait((records, turned), return_when=asyncio.FIRST_COMPLETED)
            return records.result() if records.done() and not turned.done() else None
        finally:
            records.cancel()
            turned.cancel()
            await asyncio.gather(records, turned, return_exceptions=True)

    async def _ship_unit(self, ranges: list[RecordRange]) -> None:
        session, status = self.session, self.status
        while not session.has_credit and not self._turned.is_set():
            self._credit.clear()
            await self._credit.wait()
        if self._turned.is_set():
            return
        due = time.monotonic() + self._outgoing.flush_ms / 1_000
        ranges, withheld = self._outgoing.residency.withhold(ranges, status.peer)
        status.withheld += withheld
        raw = encode_batch(ranges, topics.SHIPPED_BYTES_MAX)
        unit, cpu_ns = await asyncio.to_thread(encode_timed, session, raw, status.limited_share)
        is_behind = any(part.to_offset < self._ends.get(part.partition, 0) for part in ranges)
        traffic = Traffic.CATCH_UP if is_behind else Traffic.STATE
        self._streams.submit(STATE_FLOW, traffic, unit)
        status.note(topics.STATE, unit, len(raw), cpu_ns)
        self._note_wire()
        if len(raw) < FULL_BYTES:
            await asyncio.sleep(due - time.monotonic())

    async def _drain(self) -> None:
        """Wait until what is under way has arrived, within bounds."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.drain_s):
                while not self._streams.scheduler.is_drained:
                    self._reported.clear()
                    await self._reported.wait()
