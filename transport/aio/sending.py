"""Data streams on the sending side: one thread each, which pulls frames and sends them.

The scheduler is shared under one lock. Threads only take frames, hash and send; everything else
happens on the event loop.
"""

import asyncio
import select
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from schemas.errors import LinkClosedError
from transport.aio.kernel_pacing import KernelPacing
from transport.aio.options import Granted, SocketOptions, keep_trying, tune
from transport.aio.shared_pacer import SharedPacer
from transport.aio.tcp_info import read_tcp_info
from transport.amst.limits import CONTROL_STREAM, URGENT_BYTES_MAX
from transport.amst.piece import Buffer, Piece
from transport.amst.reassembly import FlowReport
from transport.amst.scheduler import SendScheduler
from transport.amst.traffic import Traffic
from transport.compact import CompactFrames, fits_compact
from transport.frame import Frame

JOINED_BYTES_MAX: Final = 16_384  # of a payload that goes out in one piece with its header
RECORD_BYTES: Final = 16_384  # of TLS, at most: a header alone would cost one of its own
STRIPED_BYTES_MIN: Final = 65_536  # queued; less stays on one stream
POLL_S: Final = 0.1
JOIN_S: Final = 5.0
URGENT_AHEAD_S: Final = 1.0  # of the rate limit; beyond it, urgent frames wait for a data stream


@dataclass(eq=False)
class SendStream:
    """One data stream.

    Attributes:
        number: Its number in the session.
        connection: Its socket, for TCP_INFO; closed by `SendStreams` alone.
        path: Address that it goes to.
        granted: Which socket options it got.
        sent_bytes: Bytes handed to the kernel, headers included.
        paced_bytes: Of its frame, what the rate limit still holds back.
        acked_bytes: What TCP had delivered at the last look.
        is_idle: Its thread waits for a frame.
        starved_since_ns: Since when it has waited with room for one, as far as that is uncounted.
        error: Why it ended.
    """

    number: int
    connection: socket.socket
    path: str
    granted: Granted
    sent_bytes: int = 0
    paced_bytes: int = 0
    acked_bytes: int = 0
    is_idle: bool = False
    starved_since_ns: int | None = None
    is_retiring: bool = False
    is_over: bool = False
    has_stalled: bool = False
    error: str = ""
    thread: threading.Thread | None = field(default=None, repr=False)


class SendStreams:
    """All data streams of one session, and the scheduler that they pull from.

    Args:
        scheduler: What they pull from.
        options: What their sockets ask for.
        on_end: Told on the loop when a stream has ended, whether it died or retired.
        pacer: The rate limit, if they share it with other sessions.

    Attributes:
        scheduler: Counters and queues; read under no lock, changed by methods here only.
        streams: Those that are open, by number.
        best_path: Where light traffic and state stay.
        on_doubt: Told on the loop at every poll while streams are doubted, and once afterwards.
    """

    def __init__(
        self,
        scheduler: SendScheduler,
        options: SocketOptions,
        on_end: Callable[[SendStream], None],
        pacer: SharedPacer | None = None,
    ) -> None:
        self.scheduler = scheduler
        self.streams: dict[int, SendStream] = {}
        self.best_path = ""
        self.on_doubt: Callable[[], None] = lambda: None
        self._had_doubt = False
        self._pacer = pacer or SharedPacer()
        self._kernel_pacing = KernelPacing()
        self._ended_bytes = 0
        self._flow_bytes: Counter[int] = Counter()
        self._options = options
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._changed = threading.Condition()
        self._is_closed = False
        self._starved_ns = 0
        self._ended: list[SendStream] = []
        self._poll = self._loop.call_later(POLL_S, self._on_poll)

    def add(self, number: int, connection: socket.socket, path: str) -> SendStream:
        """Let a connection that is attached take frames; it is set blocking.

        Raises:
            LinkClosedError: The session ended while the connection was being attached.
        """
        if self._is_closed:
            connection.close()
            raise LinkClosedError(f"{path}: the session is over")
        granted = tune(connection, self._options)
        connection.setblocking(True)  # noqa: FBT003 - the socket module's signature
        stream = SendStream(number, connection, path, granted)
        with self._changed:
            self.streams[number] = stream
            self.scheduler.open_stream(number, time.monotonic_ns())
        stream.thread = threading.Thread(
            target=self._run, args=(stream,), name=f"dwcp-send-{number}", daemon=True
        )
        self._pace()
        stream.thread.start()
        return stream

    def submit(self, flow: int, traffic: Traffic, unit: Buffer, *, wakes: bool = True) -> None:
        """Queue one unit. Unless it `wakes` the streams, call `take_urgent` and then `wake`."""
        with self._changed:
            self.scheduler.submit(flow, traffic, unit)
            if wakes:
                self._changed.notify_all()

    def wake(self) -> None:
        """Let the streams take what is still queued."""
        with self._changed:
            if any(self.scheduler.queue_bytes.values()):
                self._changed.notify_all()

    @property
    def bytes_per_s(self) -> float | None:
        """What the streams may send, all together; None for no limit."""
        return self._pacer.bytes_per_s

    @property
    def sent_bytes(self) -> int:
        """Bytes that all streams so far handed to the kernel, headers included."""
        return self._ended_bytes + sum(stream.sent_bytes for stream in self.streams.values())

    def sent_bytes_of(self, flows: tuple[int, ...]) -> int:
        """Return the bytes of some flows' frames on all connections, with headers and copies."""
        return sum(self._flow_bytes.get(flow, 0) for flow in flows)

    def is_flow_done(self, flow: int) -> bool:
        """Tell whether all of a flow is reported."""
        with self._changed:
            return self.scheduler.is_flow_done(flow)

    def on_reports(self, reports: tuple[FlowReport, ...]) -> None:
        """Take the peer's word for what it received.

        Raises:
            UnexpectedMessageError: It names what was never there.
        """
        now_ns = time.monotonic_ns()
        with self._changed:
            for report in reports:
                self.scheduler.on_report(report.flow, report.before, report.ranges, now_ns)
            self._wake_for_work()

    def take_urgent(self, queue: Callable[[Frame], int]) -> int:
        """Hand the control connection the small frames that must not wait.

        Args:
            queue: Takes one, and returns its size with the header.

        Returns:
            The sum of those sizes.
        """
        taken_bytes = 0
        with self._changed:
            now_ns = time.monotonic_ns()
            while self._pacer.wait_s(now_ns) < URGENT_AHEAD_S:
                piece = self.scheduler.take_urgent(now_ns)
                if piece is None and (piece := self.scheduler.take_stranded(now_ns)) is None:
                    break
                size_bytes = queue(piece.frame())
                self._pacer.book(size_bytes, now_ns)
                taken_bytes += size_bytes
                self._flow_bytes[piece.flow] += size_bytes
        return taken_bytes

    def retire(self, number: int) -> None:
        """Give a stream nothing more, and close it when all that it took is reported."""
        self.streams[number].is_retiring = True
        with self._changed:
            self.scheduler.retire_stream(number)
            self._changed.notify_all()

    def drop(self, number: int, error: str) -> None:
        """Close a stream at once; what it held goes to others."""
        stream = self.streams.get(number)
        if stream is not None:
            stream.error = stream.error or error
            _shut(stream.connection)

    def set_pacing(self, bytes_per_s: float | None) -> bool:
        """Limit all streams together; False where the kernel cannot also smooth their bursts."""
        with self._changed:
            self._pacer.set_rate(bytes_per_s, time.monotonic_ns())
            self._changed.notify_all()
        return self._pace()

    def _pace(self) -> bool:
        return self._kernel_pacing.apply(self.streams.values(), self.bytes_per_s)

    def set_shares(self, shares: Mapping[Traffic, int]) -> None:
        """Change the weights of the classes."""
        with self._changed:
            self.scheduler.shares.set(shares)

    async def close(self) -> None:
        """Close all streams at once and wait for their threads."""
        self._is_closed = True
        self._poll.cancel()
        with self._changed:
            self._changed.notify_all()
        streams = [*self.streams.values()]
        for stream in streams:
            _shut(stream.connection)
        try:
            await asyncio.to_thread(_join, [stream.thread for stream in (*streams, *self._ended)])
        finally:
            for stream in streams:
                stream.connection.close()
            self.streams.clear()

    def _run(self, stream: SendStream) -> None:
        is_plain = not isinstance(stream.connection, ssl.SSLSocket)
        compact = CompactFrames(is_hashed=is_plain)
        try:
            while (piece := self._next(stream)) is not None:
                if fits_compact(piece.flags, piece.flow, len(piece)):
                    header = compact.header(piece.frame())
                else:
                    header = piece.header(is_hashed=is_plain)
                if self.bytes_per_s is None:
                    stream.sent_bytes += send_frame(stream.connection, header, piece.payload)
                else:
                    self._send_paced(stream, memoryview(b"".join((header, piece.payload))))
                with self._changed:
                    self._flow_bytes[piece.flow] += len(header) + len(piece)
        except (OSError, ValueError) as error:  # ValueError: closed under our hands
            stream.error = stream.error or str(error)
        finally:  # whatever else went wrong, somebody has to replace it
            self._loop.call_soon_threadsafe(self._end, stream)

    def _send_paced(self, stream: SendStream, frame: memoryview) -> None:
        """Send a frame slice by slice; raises OSError if the stream ends meanwhile."""
        while frame:
            stream.paced_bytes = len(frame)
            with self._changed:
                size = min(len(frame), self._pacer.slice_bytes)
                turn = self._pacer.book(size, time.monotonic_ns())
                while wait_s := self._pacer.wait_s(time.monotonic_ns(), turn):
                    if self._is_closed or stream.is_over:
                        raise ConnectionAbortedError("closed while it waited for the rate limit")
                    self.scheduler.excuse(stream.number, time.monotonic_ns())
                    self._changed.wait(min(wait_s, POLL_S))
            stream.connection.sendall(frame[:size])
            stream.sent_bytes += size
            frame = frame[size:]
        stream.paced_bytes = 0

    def take_starved_ns(self) -> int:
        """Return how long streams waited for something to send since the last call, summed up."""
        with self._changed:
            for stream in self.streams.values():
                self._count_starving(stream, goes_on=True)
            starved_ns, self._starved_ns = self._starved_ns, 0
        return starved_ns

    def _count_starving(self, stream: SendStream, *, goes_on: bool) -> None:
        if stream.starved_since_ns is not None:
            now_ns = time.monotonic_ns()
            self._starved_ns += now_ns - stream.starved_since_ns
            stream.starved_since_ns = now_ns if goes_on else None

    def _wake_for_work(self) -> None:
        """Let threads sleep that would only find again that there is nothing to send."""
        is_any_busy = any(
            stream.is_retiring or stream.starved_since_ns is None
            for stream in self.streams.values()
        )
        if is_any_busy or self.scheduler.has_unsent:
            self._changed.notify_all()

    def _next(self, stream: SendStream) -> Piece | None:
        with self._changed:
            while not self._is_closed and not stream.is_over:
                piece = self.scheduler.take(
                    stream.number, time.monotonic_ns(), leaves=self._left_to_others(stream)
                )
                if piece is not None or self.scheduler.may_close(stream.number):
                    return piece
                stream.is_idle = True
                if self.scheduler.has_room(stream.number):
                    stream.starved_since_ns = time.monotonic_ns()
                self._changed.wait()
                stream.is_idle = False
                self._count_starving(stream, goes_on=False)
            return None

    def _left_to_others(self, stream: SendStream) -> list[Traffic]:
        """Return the classes that a better stream will take.

        Light traffic stays on one stream of the best path: TCP detects a loss by the next packet.
        """
        queue_bytes, doubted = self.scheduler.queue_bytes, self.scheduler.doubt.doubted
        is_light = sum(queue_bytes.values()) < STRIPED_BYTES_MIN
        is_aside, rank = False, self._rank(stream)
        for other in list(self.streams.values()):  # the loop changes them without the lock
            if other.is_retiring or other.number in doubted:
                continue
            if other.path == stream.path:
                is_before = other.is_idle and other.number < stream.number
                is_better = is_before and self._rank(other) <= rank  # or they defer in a circle
            else:
                is_better = self._rank(other) < rank
                is_aside |= is_better
            if is_light and is_better and self.scheduler.has_room(other.number):
                return list(Traffic)
        urgent = (Traffic.CONTROL, Traffic.STATE) if is_aside else ()
        return [traffic for traffic in urgent if queue_bytes[traffic] < URGENT_BYTES_MAX]

    def _rank(self, stream: SendStream) -> tuple[bool, bool]:
        """Return less for a better stream. The nearest path may be too thin for the traffic."""
        is_behind = self.scheduler.is_behind(stream.number, time.monotonic_ns())
        return is_behind, stream.path != self.best_path

    def _end(self, stream: SendStream) -> None:
        if self._is_closed:
            return
        stream.connection.close()
        del self.streams[stream.number]
        self._ended_bytes += stream.sent_bytes
        with self._changed:
            self.scheduler.lose_stream(stream.number)
            self._changed.notify_all()
        self._ended = [one for one in self._ended if one.thread and one.thread.is_alive()]
        self._ended.append(stream)
        self._pace()
        self._on_end(stream)

    def _on_closed(self, stream: SendStream) -> None:
        self.drop(stream.number, "the peer closed the data stream")
        with self._changed:  # a thread that waits for frames does not see that its socket is shut
            stream.is_over = True
            self._changed.notify_all()

    def _on_poll(self) -> None:
        if self._kernel_pacing.observe(self.streams.values()):
            self._pace()
        holding = filter(self.scheduler.holds_frames, self.streams)
        backlogs = {number: _moving_backlog_bytes(self.streams[number]) for number in holding}
        with self._changed:
            for number, unsent_bytes in backlogs.items():
                if unsent_bytes:
                    self.scheduler.excuse(number, time.monotonic_ns(), unsent_bytes)
            stalled = self.scheduler.poll(time.monotonic_ns())
            self._wake_for_work()
        for number in stalled:
            if number != CONTROL_STREAM:
                self.streams[number].has_stalled = True
                self.drop(number, "the data stream stalled")
        for stream in self.streams.values():
            keep_trying(stream.connection)
            if not stream.is_over and _is_closed_by_peer(stream.connection):
                self._on_closed(stream)
        self._poll = self._loop.call_later(POLL_S, self._on_poll)
        had_doubt, self._had_doubt = self._had_doubt, bool(self.scheduler.doubt.doubted)
        if had_doubt or self._had_doubt:
            self.on_doubt()


def send_frame(connection: socket.socket, header: bytes, payload: Buffer) -> int:
    """Send header and payload, blocking, and return how many bytes they are."""
    size = len(header) + len(payload)
    if len(payload) <= JOINED_BYTES_MAX:
        connection.sendall(b"".join((header, payload)))
    elif isinstance(connection, ssl.SSLSocket):  # it has no sendmsg
        joined = RECORD_BYTES - len(header)
        connection.sendall(b"".join((header, memoryview(payload)[:joined])))
        connection.sendall(memoryview(payload)[joined:])
    else:
        sent = connection.sendmsg((header, payload))
        if sent < len(header):
            connection.sendall(header[sent:])
            sent = len(header)
        if sent < size:
            connection.sendall(memoryview(payload)[sent - len(header) :])
    return size


def _moving_backlog_bytes(stream: SendStream) -> int:
    """Return what waits in the kernel, if TCP has delivered more since the last look; else 0."""
    if (reading := read_tcp_info(stream.connection)) is None:
        return 0
    before_bytes, stream.acked_bytes = stream.acked_bytes, reading.acked_bytes
    return reading.unsent_bytes if reading.acked_bytes > before_bytes else 0


def _is_closed_by_peer(connection: socket.socket) -> bool:
    """Ask the kernel; the loop must not watch the socket: uvloop would make it non-blocking.

    Where the kernel does not tell the end from bytes, bytes will do: the peer never writes here.
    """
    if connection.fileno() < 0:
        return False
    asked = select.poll()
    asked.register(connection, getattr(select, "POLLRDHUP", select.POLLIN))
    return bool(asked.poll(0))


def _shut(connection: socket.socket) -> None:
    """Wake whoever waits in a call on this socket."""
    try:
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
    except OSError:
        return  # it is not connected any more


def _join(threads: list[threading.Thread | None]) -> None:
    for thread in threads:
        if thread is not None:
            thread.join(JOIN_S)
