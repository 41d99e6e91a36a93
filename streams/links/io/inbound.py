"""The receiving end of a session: dispatches messages and units to its channels."""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from typing import Any, Final, Protocol, TypeVar

import structlog

from connectors.timing import first_of
from schemas.access_errors import WrongIdentityError
from schemas.errors import (
    DwcpError,
    LinkClosedError,
    LinkError,
    PeerRefusedError,
    UnexpectedMessageError,
)
from schemas.registry import Record
from schemas.safe_text import safe_text
from streams.links.channel import Channel, Channels
from streams.links.io.callers import REFUSED_HERE, Callers, CallingNode
from streams.links.io.inbound_settings import InboundSettings
from streams.links.reach import Reached
from streams.links.status import ReceiverStatus
from transport.aio.connection import flush_control, pump_control
from transport.aio.probing import PROBE_STREAM, answer_probe
from transport.aio.receiving import ReceiveStream, ReceiveStreams, is_breach
from transport.aio.stream_pool import ACCEPTED_STREAMS_MAX
from transport.aio.wire import Wire
from transport.amst.reassembly import FlowReport, Reassembler, WholeUnit
from transport.frame import FrameType
from transport.session.control import (
    BASELINE_FLOW,
)
from transport.session.events import (
    Event,
    HeartbeatDue,
    HeartbeatReceived,
    HelloReceived,
    PeerLeft,
    TakesCalls,
    Urgent,
    WelcomeRefused,
)
from transport.session.handshake import (
    CALLBACK_STREAM,
    OUTDATED,
    PROTOCOL,
    UNLISTED,
    Greeting,
    attached,
)
from transport.session.inbound import InboundSession, flow_limits

log = structlog.get_logger(__name__)

STREAMS_MAX: Final = ACCEPTED_STREAMS_MAX  # of one session
REPORT_WAIT_S: Final = 0.45  # for another message to go with; ACKs of state come more often

T = TypeVar("T")


class OpenLinks(Protocol):
    """The sessions that are open; the listener of links lets them in."""

    callers: Callers

    async def open(self, taking: "InboundLink") -> None:
        """Let a session in; older ones in its way end first."""
        ...

    def refuse(self, error: DwcpError, region: str) -> None:
        """Count a data stream that ended for a reason, while its session goes on."""
        ...

    def status_of(self, taking: "InboundLink") -> ReceiverStatus:
        """Return where the session writes what becomes of it."""
        ...

    def note_refusal(self, link: "InboundLink", error: PeerRefusedError) -> None:
        """Show in the status that a peer was refused."""
        ...

    def forget(self, taking: "InboundLink") -> None:
        """Drop a session that ended."""
        ...


class InboundLink:
    """One session with one node of a peer; the `InboundPort` of its channels."""

    def __init__(
        self, incoming: InboundSettings, listener: OpenLinks, wire: Wire, greeting: Greeting
    ) -> None:
        self._incoming = incoming
        self._listener = listener
        self._control = wire
        self._greeting = greeting
        self.session = InboundSession(
            self._incoming.identity(),
            self._incoming.settings,
            os.urandom(16),
            time.monotonic_ns(),
            wire.peer,
        )
        self.session.use_held(incoming.find)
        self._caller = CallingNode(self.session, self.flush)
        self.ended = asyncio.Event()
        self.peer = self.peer_node = ""
        self.partitions: frozenset[int] = frozenset()
        self.reached = Reached(self.partitions, has_state=False)
        self.status = ReceiverStatus("")
        self._channels = Channels()
        self._received_noted = 0
        self._report_timer: asyncio.TimerHandle | None = None
        self._ending = asyncio.Event()
        self._failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._streams = ReceiveStreams(
            Reassembler(flow_limits(incoming.settings)),
            self._guarded(self._on_units),
            self._guarded(self._on_reports),
            self._on_stream_end,
        )

    @property
    def stream_count(self) -> int:
        """How many data streams it has."""
        return len(self._streams.streams)

    def is_in_the_way_of(self, newer: InboundSession) -> bool:
        """Tell whether a session of the same node, or with the same partitions, has to wait."""
        ours = self.session
        if self.ended.is_set() or ours.peer_region != newer.peer_region:
            return False
        return ours.peer_node == newer.peer_node or not ours.partitions.isdisjoint(newer.partitions)

    def end(self, goodbye: str = "") -> None:
        """Ask the session to end; `ended` says when nothing of it is under way any more."""
        if goodbye and not self._ending.is_set():
            self.session.say_goodbye(goodbye)
            with contextlib.suppress(LinkError):  # it is ending in another way
                self.flush()
        self._ending.set()

    async def run(self) -> None:
        """Serve the control connection and the channels until something fails."""
        try:
            await self._shake_hands()
            await self._serve()
        except DwcpError as error:
            self.status.error = f"{error.reason}: {safe_text(error)}"
            raise
        finally:
            self.status.state = "down"
            self._listener.forget(self)
            self._listener.callers.remove(self._caller)
            self._channels.close()
            self.session.end_flow()
            self.ended.set()
            self._stop_report_timer()
            if not self._failed.cancel() and not self._failed.cancelled():
                self._failed.exception()  # else asyncio says that nobody looked
            await self._streams.close()

    async def _shake_hands(self) -> None:
        now_ns, wall_ms = time.monotonic_ns(), time.time_ns() // 1_000_000
        try:
            for event in self.session.receive_control(self._greeting.data, now_ns, wall_ms):
                await self._handle(event)
        except PeerRefusedError as error:
            if error.reason_code in (PROTOCOL, OUTDATED, UNLISTED):
                self._listener.note_refusal(self, error)
            self._note_refusal(REFUSED_HERE, f"this region refuses its sessions: {error}")
            raise
        finally:
            flush_control(self.session, self._control)  # the refusal, if it is one

    def _note_refusal(self, code: str, text: str) -> None:
        """Only a certificate may put a cause into the status of a peer."""
        certified = self._control.peer
        if certified is not None and self.session.identity.admits(certified.region):
            self._listener.callers.note_refusal(certified.region, code, text)

    async def _serve(self) -> None:
        work = (self._pump(), self._ending.wait(), *map(self._run_channel, self._channels))
        tasks: list[asyncio.Future[Any]] = [asyncio.ensure_future(job) for job in work]
        try:
            await first_of(*tasks, self._failed)
        finally:
            for task in tasks:
                task.cancel()
            # Channels finish their appends before a successor asks for its cursors.
            await asyncio.shield(asyncio.gather(*tasks, return_exceptions=True))

    async def _run_channel(self, channel: Channel) -> None:
        await channel.run()
        await self.ended.wait()

    def send(self, kind: FrameType, record: Record) -> None:
        """See `Port`."""
        if not self.ended.is_set():
            self.session.send_long(kind, record)
            self.flush()

    async def take(self, wire: Wire, greeting: Greeting) -> None:
        """Take in a data connection."""
        if wire.peer != self._control.peer:
            raise WrongIdentityError(f"a data connection of {wire.peer} for {self._control.peer}")
        if len(self._streams.streams) >= STREAMS_MAX:
            raise UnexpectedMessageError(f"more than {STREAMS_MAX} data streams")
        wire.write(attached(greeting.stream))
        await wire.drain()
        if greeting.stream == PROBE_STREAM:
            await answer_probe(wire)
        elif greeting.stream == CALLBACK_STREAM:
            await self._caller.take(wire)
        else:
            self._streams.add(greeting.stream, wire.detach())

    def _guarded(self, action: Callable[[list[T]], None]) -> Callable[[list[T]], None]:
        """Let the session end by an error that comes up outside of its tasks."""

        def guarded(found: list[T]) -> None:
            try:
                action(found)
            except DwcpError as error:
                self._fail(error)
            else:
                self.flush()

        return guarded

    def _fail(self, error: DwcpError) -> None:
        if not self._failed.done():
            self._failed.set_exception(error)

    def flush(self) -> None:
        """See `Port`."""
        if not self._control.is_closing:
            flush_control(self.session, self._control)

    def _on_units(self, units: list[WholeUnit]) -> None:
        for unit in units:
            if unit.flow == BASELINE_FLOW:
                self._incoming.on_baseline(self.peer, bytes(unit.payload))
            else:
                self._channels.on_unit(unit.flow, bytes(unit.payload))

    def _on_reports(self, reports: list[FlowReport]) -> None:
        self.session.hear(time.monotonic_ns())
        new_bytes = self._streams.received_bytes - self._received_noted
        self._received_noted += new_bytes
        self.status.wire_bytes += new_bytes
        if not self.session.has_waiting_reports:
            self._stop_report_timer()
            loop = asyncio.get_running_loop()
            self._report_timer = loop.call_later(REPORT_WAIT_S, self._send_reports)
        self.session.report(reports, new_bytes)

    def _send_reports(self) -> None:
        self.session.send_reports()
        with contextlib.suppress(LinkError):  # the pump ends the session
            self.flush()

    def _stop_report_timer(self) -> None:
        if self._report_timer is not None:
            self._report_timer.cancel()

    def _on_stream_end(self, stream: ReceiveStream) -> None:
        if stream.error is None or self.ended.is_set():
            return
        if is_breach(stream.error):
            self._fail(stream.error)
        else:  # damaged on its way: the sender sends on another stream what was not reported
            self._listener.refuse(stream.error, self.session.peer_region)

    async def _pump(self) -> None:
        await pump_control(self.session, self._control, self._receive_control, self._handle)

    def _receive_control(self, data: bytes, now_ns: int, wall_ms: int) -> list[Event]:
        self.status.wire_bytes += len(data)  # small units and tunnels come this way
        return self.session.receive_control(data, now_ns, wall_ms)

    async def _handle(self, event: Event) -> None:
        match event:
            case HelloReceived():
                await self._welcome(event)
            case HeartbeatDue():
                # On a thin link, the peer's heartbeats may queue behind a large frame.
                if (quiet_ms := self._streams.quiet_ms()) is not None:
                    self.session.hear(time.monotonic_ns() - quiet_ms * 1_000_000)
                wall_ms = time.time_ns() // 1_000_000
                self.session.send_heartbeat(self._channels.digest(), wall_ms, time.monotonic_ns())
                self.session.name_nodes(self._incoming.nodes())
            case HeartbeatReceived(_, rtt_ms, ahead_ms):
                self.status.rtt_ms, self.status.clock_ahead_ms = rtt_ms, ahead_ms
            case PeerLeft(text=text):
                raise LinkClosedError(f"the peer closed the session: {text}")
            case Urgent(header=header, payload=payload):
                self._streams.land(header, payload)
            case TakesCalls(node_id=node_id):
                self._listener.callers.note_node_id(self._caller, node_id)
            case WelcomeRefused(code=code, text=text):
                self._note_refusal(code, text)
        self._channels.on_event(event)

    async def _welcome(self, hello: HelloReceived) -> None:
        self.peer, self.peer_node, self.partitions = hello.region, hello.node, hello.partitions
        self._channels.extend(make(self) for make in self._incoming.channels)
        try:
            for channel in self._channels:
                await channel.admit(hello.log_id)
        except PeerRefusedError as error:
            self.session.refuse(error.reason_code, error.text)
        except LinkClosedError as error:  # unlike a refused peer, it tries again within a second
            self.session.say_goodbye(str(error))
            raise
        await self._listener.open(self)
        status = self.status = self._listener.status_of(self)
        cursors: dict[int, int] = {}
        for channel in self._channels:
            cursors.update(await channel.open())
        status.state, status.error = "up", ""
        status.is_encrypted = self._control.is_encrypted
        status.sessions += 1
        if hello.config_differs:
            log.warning("link.config_differs", peer=self.peer)
        self.reached = Reached(self.partitions, has_state=bool(hello.log_id))
        self.session.welcome(cursors)
        self._listener.callers.add(self._caller)
        self.session.name_nodes(self._incoming.nodes())
        flush_control(self.session, self._control)
