"""The sending end of a session: runs its channels and the data streams that they share."""

import asyncio
import contextlib
import time
from typing import Final

import structlog

from schemas.errors import LinkClosedError, LinkError, PeerRefusedError, PeerSilentError
from schemas.registry import Record
from streams.links.channel import Channels
from streams.links.io.callbacks import Callbacks
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.io.watch import LinkWatch
from streams.links.reach import Reached
from transport.aio.connection import first_contact, flush_control, pump_control
from transport.aio.cpu_watch import CpuWatch
from transport.aio.sending import SendStream, SendStreams
from transport.aio.stream_pool import StreamPool, Target
from transport.aio.wire import Wire
from transport.amst.bursts import Arrival, BurstMeter
from transport.amst.capacity import Evidence, Measurement
from transport.amst.scheduler import SendScheduler
from transport.amst.traffic import Traffic
from transport.amst.window import MIRROR_WINDOW_BYTES_MAX
from transport.frame import FrameType
from transport.session.control import (
    BASELINE_FLOW,
    BASELINE_WINDOW_BYTES,
    BUCKET_FLOW,
    BUCKET_UNIT_BYTES_MAX,
    MIRROR_FLOWS,
    MOVE_FLOW,
    MOVE_WINDOW_BYTES,
    STATE_FLOW,
)
from transport.session.events import (
    Called,
    Established,
    Event,
    HeartbeatDue,
    HeartbeatReceived,
    NodesNamed,
    PeerLeft,
    Reported,
)
from transport.session.nodes import NamedNode
from transport.session.outbound import OutboundSession

log = structlog.get_logger(__name__)

UNBOUNDED: Final = 1 << 62  # the state flow: the peer's credit bounds it
_PAYLOAD_FLOWS: Final = (STATE_FLOW, BASELINE_FLOW, *MIRROR_FLOWS.values())


class OutboundLink:
    """One session of a sender; the `OutboundPort` of its channels.

    Args:
        outgoing: What it needs.
        control: A connection to the node `node_id`. Without one, it takes whichever node answers.
        node_id: See `control`.

    Attributes:
        session: The session.
        keeper: Its data streams; `keeper.streams` has their sockets, counters and queues.
        status: Peer, address, and what comes of it.
        ended: Set when the session is over.
    """

    def __init__(
        self, outgoing: OutboundSettings, control: Wire | None = None, node_id: str = ""
    ) -> None:
        self._outgoing = outgoing
        self.status = outgoing.status
        self._control = control
        self.reached = Reached(frozenset(), has_state=False, node_id=node_id)
        self.nodes: tuple[NamedNode, ...] = ()
        self.session = OutboundSession(
            outgoing.identity(),
            outgoing.status.peer,
            outgoing.settings,
            time.monotonic_ns(),
            is_encrypted=outgoing.tls is not None,
        )
        self.session.use_baseline(outgoing.baseline(outgoing))
        scheduler = SendScheduler(outgoing.streams.limits)
        scheduler.open_flow(STATE_FLOW, UNBOUNDED)
        scheduler.open_flow(BASELINE_FLOW, BASELINE_WINDOW_BYTES)
        scheduler.open_flow(MOVE_FLOW, MOVE_WINDOW_BYTES)
        scheduler.open_flow(BUCKET_FLOW, BUCKET_UNIT_BYTES_MAX)
        self.peer, self.peer_node = outgoing.status.peer, ""
        self.partitions: frozenset[int] = frozenset()
        self._channels = Channels()
        self._streams = SendStreams(
            scheduler, outgoing.streams.options, self._on_stream_end, outgoing.links.pacer
        )
        target = Target(outgoing.status.peer, outgoing.tls, self.session.attach, outgoing.finder)
        self.keeper = StreamPool(self._streams, target, outgoing.streams, outgoing.status.address)
        self._callbacks = Callbacks(self.keeper, self.peer, outgoing.adopt)
        self._streams.on_doubt = self._on_doubt
        self._watch = LinkWatch(self.session, self.keeper)
        self._opened_before = outgoing.links.opened_count
        self._baseline = 0  # name of the one that is under way
        self.ended = asyncio.Event()
        self._opened = asyncio.Event()
        self._reported = asyncio.Event()
        self._stopping = asyncio.Event()
        self._is_stopping = ""
        self._wire_noted = self._payload_noted = 0
        self._bursts = BurstMeter()
        self._burst_cpu = CpuWatch()

    @property
    def is_needed(self) -> bool:
        """See `LinkSession`."""
        return any(channel.needs_session() for channel in self._channels)

    @property
    def drain_s(self) -> float:
        """How long an end in order may take."""
        return self._outgoing.streams.drain_ms / 1_000

    def stop(self, text: str) -> bool:
        """End in order: what is under way arrives, then goodbye; False if it was never open."""
        self._is_stopping = text
        self._stopping.set()
        return self._opened.is_set()

    def offer_baseline(self) -> None:
        """Ship `PeerLinks.baseline`, unless it is in flight or the link has no room for it."""
        found = self._outgoing.links.baseline
        if found is None or found[0] == self._baseline:
            return
        if self.status.control.has_room(len(found[1])):
            self._baseline, record = found
            self._streams.submit(BASELINE_FLOW, Traffic.BULK, record)
            self.flush()

    async def run(self) -> None:
        """Dial, shake hands, ship, until something fails or `stop` is called."""
        outgoing = self._outgoing
        try:
            async with asyncio.TaskGroup() as tasks:
                if not await self._open(tasks):
                    return
                helpers = [tasks.create_task(self.keeper.run())]
                helpers.append(tasks.create_task(self._callbacks.run()))
                if outgoing.steer is not None:
                    helpers.append(tasks.create_task(outgoing.steer(self)))
                helpers += [tasks.create_task(channel.run()) for channel in self._channels]
                self.offer_baseline()
                await self._stopping.wait()
                for channel in self._channels:
                    await channel.finish()
                await self._drain()
                for helper in (*helpers, self._pump):
                    helper.cancel()
        finally:
            outgoing.links.remove(self)
            self.status.control.window_bytes_s = 0.0
            self._channels.close()
            self.session.end_flow()
            self.ended.set()
            self.session.say_goodbye(self._is_stopping or "the session starts over")
            if self._control is not None:
                with contextlib.suppress(LinkError):  # it ended in another way before
                    flush_control(self.session, self._control)
            self._note_wire()
            try:
                await self._streams.close()
            finally:
                if self._control is not None:
                    await self._control.finish()

    def send(self, kind: FrameType, record: Record) -> None:
        """See `Port`."""
        if not self.ended.is_set():
            self.session.send_long(kind, record)
            self.flush()

    def submit(self, flow: int, traffic: Traffic, unit: bytes) -> None:
        """See `OutboundPort`."""
        is_urgent = traffic <= Traffic.STATE  # the control connection has the first choice of these
        self._streams.submit(flow, traffic, unit, wakes=not is_urgent)
        if is_urgent:
            self.flush()
            self._streams.wake()

    def room_bytes(self, flow: int) -> int:
        """See `OutboundPort`."""
        return self._streams.scheduler.room_bytes(flow)

    def is_listed(self) -> bool:
        """See `OutboundPort`."""
        links = self._outgoing.links
        has_listed_path = any(path in links.listed for path in self.keeper.paths)
        return not self.status.is_learned or has_listed_path or bool(links.balanced)

    async def _open(self, tasks: asyncio.TaskGroup) -> bool:
        """Open the session; not when another one was opened meanwhile, perhaps with this node."""
        outgoing, status = self._outgoing, self.status
        if self._control is None:
            self._control = await outgoing.finder(status.address).dial()
        async with outgoing.links.opening:
            if self._may_be_second():
                self._control.close()  # without the HELLO that waits: it would end the other one
                return False
            self._pump = tasks.create_task(self._pump_control(self._control))
            await self._opened.wait()
            outgoing.links.add(self)
            return True

    async def _pump_control(self, wire: Wire) -> None:
        session, links = self.session, self._outgoing.links
        with first_contact(self.status.address, lambda: session.is_established or links.dials_in):
            try:
                await pump_control(session, wire, session.receive_control, self._handle)
            except PeerRefusedError as error:
                session.refuse_welcome(error)
                self.status.was_welcomed = bool(self.peer_node)
                raise

    def _may_be_second(self) -> bool:
        links, node_id = self._outgoing.links, self.reached.node_id
        if node_id:
            return bool(links.sessions_with(node_id))
        return links.opened_count != self._opened_before

    def flush(self) -> None:
        """See `Port`."""
        if self._control is not None and not self._control.is_closing:
            self.status.wire_bytes += self._streams.take_urgent(self.session.queue_frame)
            flush_control(self.session, self._control)

    async def _handle(self, event: Event) -> None:
        match event:
            case Established():
                await self._on_established(event)
            case NodesNamed(nodes=nodes) if not self._is_stopping:
                self.nodes = nodes
                self._outgoing.links.gather_nodes()
            case Called():
                self._callbacks.note_call()
            case HeartbeatDue():
                digest = self._channels.digest()
                wall_ms, now_ns = time.time_ns() // 1_000_000, time.monotonic_ns()
                self.session.send_heartbeat(digest, wall_ms, now_ns)
                self._watch.note_heartbeat(now_ns)
            case HeartbeatReceived(_, rtt_ms, ahead_ms):
                self.status.rtt_ms, self.status.clock_ahead_ms = rtt_ms, ahead_ms
                if rtt_ms is not None:
                    self._follow_path(rtt_ms)
                self._check_connections(rtt_ms)
            case PeerLeft(text=text):
                self.status.state = "down"  # in order, not cut
                raise LinkClosedError(f"the peer closed the session: {text}")
            case Reported(reports=reports):
                self._streams.on_reports(reports)
                self._measure_burst()
                self._reported.set()
                self.flush()
                if self._baseline and self._streams.is_flow_done(BASELINE_FLOW):
                    self._outgoing.links.note_taken(self._baseline)
                    self._baseline = 0
        self._note_wire()
        self._share_window()
        self._channels.on_event(event)

    async def _on_established(self, event: Established) -> None:
        status = self.status
        assert self._control is not None, "an answer on a connection"
        self.peer_node, self.partitions = event.node, frozenset(event.cursors)
        self.reached = Reached(self.partitions, bool(event.log_id), event.node_id)
        self.keeper.node_id = status.node_id = event.node_id
        for flow in MIRROR_FLOWS.values():
            self._streams.scheduler.open_flow(flow, MIRROR_WINDOW_BYTES_MAX)
        self._channels.extend(make(self) for make in self._outgoing.channels)
        for channel in self._channels:
            await channel.admit(event.log_id)
        self.session.offer_calls()
        status.state, status.error, status.node = "up", "", event.node
        status.is_encrypted = self._control.is_encrypted
        if not status.control.least_rtt_ms and (reading := self._control.tcp_info()):
            status.control.least_rtt_ms = reading.min_rtt_us / 1_000  # until a heartbeat is echoed
        status.sessions += 1
        log.info("link.up", peer=event.region, node=event.node, cursors=dict(event.cursors))
        if event.config_differs:
            log.warning("link.config_differs", peer=event.region)
        self._opened.set()

    def _follow_path(self, rtt_ms: float) -> None:
        scheduler, delays = self._streams.scheduler, self.session.delays
        scheduler.window.observe_heartbeat(
            rtt_ms, delays.incoming_queue_ms, is_idle=scheduler.is_drained
        )
        # Under a long backlog, every recent heartbeat has waited in our own queue.
        self.status.control.least_rtt_ms = min(delays.least_rtt_ms, scheduler.window.rtt_ns / 1e6)

    def _share_window(self) -> None:
        """Let the mirror's window follow that of the streams."""
        if self._streams.streams:  # the wait for the first would look like a slow path
            self.status.control.window_bytes_s = self._streams.scheduler.window.bytes_per_s

    def _check_connections(self, rtt_ms: float | None) -> None:
        assert self._control is not None, "a heartbeat on a connection"
        now_ns = time.monotonic_ns()
        self._watch.observe(rtt_ms, self._control.tcp_info(), now_ns)
        self.status.error = self._watch.describe_stall(now_ns)
        if self._watch.is_control_lost:
            error = PeerSilentError("the peer gets our data, but nothing on the control connection")
            self._control.close(error)  # nobody would read a goodbye
            raise error

    def _on_doubt(self) -> None:
        self.keeper.reconsider()
        self.flush()

    def _measure_burst(self) -> None:
        scheduler = self._streams.scheduler
        arrival = Arrival(time.monotonic(), sum(scheduler.counters.reported.values()))
        rate = self._bursts.observe(arrival, scheduler.backlog_bytes, scheduler.window.rtt_ns / 1e9)
        if self._bursts.has_just_begun:
            self._burst_cpu = CpuWatch()
        if rate is not None:
            measurement = Measurement(rate, arrival.at_s, Evidence.BURST)
            self.status.control.measure(measurement, is_lower_bound=self._burst_cpu.lacked_cpu())

    def _note_wire(self) -> None:
        sent = self._streams.sent_bytes
        self.status.wire_bytes += sent - self._wire_noted
        self._wire_noted = sent
        for_payload = self._streams.sent_bytes_of(_PAYLOAD_FLOWS)
        self.status.payload_wire_bytes += for_payload - self._payload_noted
        self._payload_noted = for_payload

    def _on_stream_end(self, stream: SendStream) -> None:
        self.keeper.on_stream_end(stream)

    async def _drain(self) -> None:
        """Wait until what is under way has arrived, within bounds."""
        if not self._streams.scheduler.is_drained:
            self.session.hurry_reports()
            self.flush()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.drain_s):
                while not self._streams.scheduler.is_drained:
                    self._reported.clear()
                    await self._reported.wait()
