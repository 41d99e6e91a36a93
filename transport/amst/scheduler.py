"""Which frame a data stream sends next, and what becomes of it: the sending half of AMST.

Invariants:

- a frame is kept until it is reported, and sent again only when every stream that held it died, or
  as a copy on another stream when it is overdue, the next copy after twice the time;
- a copy goes only from streams that deliver nothing to one that is far from late itself;
- of what doubted streams hold, a data stream copies one frame, the control connection small ones;
- what is reported is never sent again;
- a flow's frames under way are bounded in bytes and in number, so the receiver's buffer is, too;
- a stream that retires takes nothing more and may be closed when it holds nothing.
"""

import math
from collections import deque
from collections.abc import Container, Iterable, Mapping
from typing import Final

from schemas.errors import UnexpectedMessageError
from transport.amst.doubt import Doubt
from transport.amst.flow import OutgoingFlow
from transport.amst.frame_size import SMALL_BYTES, FrameSize
from transport.amst.limits import (
    CONTROL_STREAM,
    FRAMES_AHEAD_MAX,
    URGENT_BYTES_MAX,
    Counters,
    SchedulerLimits,
)
from transport.amst.piece import Buffer, Piece
from transport.amst.ranges import Range, RangeSet
from transport.amst.stream import OutgoingStream
from transport.amst.traffic import DEFAULT_SHARES, SHARED, Shares, Traffic
from transport.amst.window import StreamWindow
from transport.frame import FLAG_LAST

_SMOOTHING: Final = 8  # as RFC 6298 smooths round trips
_BACKLOG_PART: Final = 8  # of the window: over a tenth of a second
_OVERTAKING_BYTES_MAX: Final = 64 << 10
_OVERTAKING_PART: Final = 64  # of the window, so that state does not delay a thin link's heartbeats


class SendScheduler:
    """The sending half of all flows of one session.

    Args:
        limits: Sizes and times.
        shares: Weights of the classes that are not strict.

    Attributes:
        counters: Bytes by class.
        queue_bytes: Bytes that wait to be taken, by class.
        frame_size: Of units.
        window: Bounds the unreported bytes; each data stream has an equal part of it.
        delivery_ns: Smoothed time from taking a frame to its report; 0 before the first.
        arrived_ns: When the youngest frame was sent that is known to have arrived.
        doubt: Which data streams may be lost.
    """

    def __init__(
        self,
        limits: SchedulerLimits | None = None,
        shares: Mapping[Traffic, int] = DEFAULT_SHARES,
    ) -> None:
        self.limits = limits or SchedulerLimits()
        self.shares = Shares(shares)
        self.counters = Counters()
        self.queue_bytes = dict.fromkeys(Traffic, 0)
        self.delivery_ns = self._last_delivery_ns = 0
        self.frame_size = FrameSize()
        self.window = StreamWindow()
        self._queues: dict[Traffic, deque[Piece]] = {traffic: deque() for traffic in Traffic}
        self._copies: list[Piece] = []
        self._out: dict[Piece, None] = {}  # all flows' frames under way, longest ago first
        self._flows: dict[int, OutgoingFlow] = {}
        self._streams: dict[int, OutgoingStream] = {}
        self.doubt = Doubt(self._streams, self.limits)
        self.arrived_ns = self._heartbeat_rtt_ns = 0

    @property
    def is_drained(self) -> bool:
        """Tell whether all units are reported."""
        return not any(flow.unreported_count for flow in self._flows.values())

    @property
    def backlog_bytes(self) -> int:
        """What was submitted and is not reported."""
        return sum(flow.untaken_bytes + flow.unreported_bytes for flow in self._flows.values())

    @property
    def has_unsent(self) -> bool:
        """Whether a frame or a copy of one waits for a stream."""
        return bool(self._copies or self.doubt.doubted) or any(self.queue_bytes.values())

    @property
    def control_delivered_ns(self) -> int:
        """When the control connection last delivered a frame; 0 before the first."""
        return self._streams.get(CONTROL_STREAM, OutgoingStream()).delivered_ns

    @property
    def overdue_ns(self) -> int:
        """How long a frame's report may take."""
        delivery_ns = max(self.delivery_ns, self._last_delivery_ns)  # a queue outgrows the mean
        return max(self.limits.overdue_ms * 1_000_000, 3 * delivery_ns, 3 * self._heartbeat_rtt_ns)

    @property
    def _stream_window_bytes(self) -> int:
        count = len(self._streams) - (CONTROL_STREAM in self._streams)
        return math.ceil(self.window.size_bytes / max(1, count))

    def open_flow(self, flow: int, window_bytes: int) -> None:
        """Begin a flow of units with at most about `window_bytes` unreported."""
        assert flow not in self._flows, f"flow {flow} is open"
        self._flows[flow] = OutgoingFlow(window_bytes)

    def submit(self, flow: int, traffic: Traffic, unit: Buffer) -> None:
        """Queue one unit; flows keep their order, classes do not wait for each other."""
        state = self._flows[flow]
        state.untaken_bytes += len(unit)
        most = self.frame_size.within(self._stream_window_bytes)
        for start in range(0, max(1, len(unit)), most):
            end = start + most
            flags = FLAG_LAST if end >= len(unit) else 0
            sequence = state.next_sequence
            state.next_sequence += 1
            payload = unit if flags and not start else memoryview(unit)[start:end]
            self._enqueue(Piece((flow, sequence, flags), traffic, payload))
            state.unreported_count += 1

    def room_bytes(self, flow: int) -> int:
        """Return how much more of a flow should wait here so that no stream runs dry."""
        return self.window.size_bytes // _BACKLOG_PART - self._flows[flow].untaken_bytes

    def is_flow_done(self, flow: int) -> bool:
        """Tell whether all that was submitted to a flow is reported."""
        return not self._flows[flow].unreported_count

    def open_stream(self, stream: int, now_ns: int) -> None:
        """Let a data stream take frames."""
        assert stream not in self._streams, f"stream {stream} is open"
        self._streams[stream] = OutgoingStream(opened_ns=now_ns, heard_ns=now_ns)

    def excuse(self, stream: int, now_ns: int, unsent_bytes: int = 0) -> None:
        """Note that a stream has not stalled: its bytes move, or our rate limit holds it back."""
        state = self._streams[stream]
        state.heard_ns = now_ns
        if state.is_writing_oldest(unsent_bytes):  # a proxy that drops bytes takes later ones too
            self.doubt.note_delivery(stream, now_ns)

    def on_echo(self, sent_ns: int, rtt_ns: int) -> None:
        """Note that the peer has answered a heartbeat."""
        self.doubt.echoed_ns, self._heartbeat_rtt_ns = sent_ns, rtt_ns

    def holds_frames(self, stream: int) -> bool:
        """Tell whether a stream waits for a report."""
        return bool(self._streams[stream].held)

    def is_behind(self, stream: int, now_ns: int) -> bool:
        """Tell whether a stream's frames wait much longer than the session's path explains."""
        allowed_ns = max(self.limits.overdue_ms * 1_000_000, 3 * self.window.rtt_ns)
        return self._streams[stream].is_late(now_ns - allowed_ns)

    def retire_stream(self, stream: int) -> None:
        """Give a stream nothing more; `may_close` says when it is done."""
        if stream in self._streams:
            self._streams[stream].is_retiring = True

    def may_close(self, stream: int) -> bool:
        """Tell whether a stream retires and all it took is reported."""
        state = self._streams.get(stream)
        return state is not None and state.is_retiring and not state.held

    def lose_stream(self, stream: int) -> None:
        """Forget a stream that closed or died; what only it held goes to the head of the queue."""
        state = self._streams.pop(stream, None)
        self.doubt.forget(stream)
        held = list(state.held) if state is not None else []
        for piece in reversed(held):
            piece.holders.discard(stream)
            if not piece.holders and not piece.is_queued:
                self._out.pop(piece, None)
                piece.copies = 0
                self._enqueue(piece, at_head=True)

    def has_room(self, stream: int) -> bool:
        """Tell whether a data stream holds less than its part of the window."""
        state = self._streams[stream]
        return not state.is_retiring and state.held_bytes < self._stream_window_bytes

    def take(self, stream: int, now_ns: int, *, leaves: Container[Traffic] = ()) -> Piece | None:
        """Return a free data stream's next frame, if any; of classes it `leaves`, only a copy."""
        if (
            stream not in self._streams
            or not self.has_room(stream)
            or self.doubt.is_relieved(stream)
        ):
            return None
        if (piece := self._take_copy(stream, now_ns)) is None:
            waiting = [kind for kind, queue in self._queues.items() if queue and kind not in leaves]
            for traffic in self.shares.order(waiting):
                if (piece := self._pop(traffic)) is not None:
                    break
            else:
                return None
        return self._hand_over(piece, stream, now_ns)

    def take_urgent(self, now_ns: int) -> Piece | None:
        """Return a small frame for the control connection, or None.

        It is of the first class, or state that would otherwise wait for a backlog's lost packets.
        """
        if CONTROL_STREAM not in self._streams:
            self.open_stream(CONTROL_STREAM, now_ns)
        waiting = self.shares.order([traffic for traffic in Traffic if self.queue_bytes[traffic]])
        traffic, room_bytes = Traffic.CONTROL, URGENT_BYTES_MAX
        is_state_next = bool(waiting) and waiting[0] is Traffic.STATE
        if is_state_next and (len(waiting) > 1 or self._has_backlog_in_flight()):
            traffic = Traffic.STATE
            most_bytes = min(_OVERTAKING_BYTES_MAX, self.window.size_bytes // _OVERTAKING_PART)
            room_bytes = min(room_bytes, most_bytes - self._streams[CONTROL_STREAM].held_bytes)
        first = self._first(traffic)
        if first is None or len(first) > room_bytes or not first.flags & FLAG_LAST:
            return None
        piece = self._pop(traffic)
        return None if piece is None else self._hand_over(piece, CONTROL_STREAM, now_ns)

    def take_stranded(self, now_ns: int) -> Piece | None:
        """Return a copy of a small frame for the control connection, if data streams fail."""
        if (control := self._streams.get(CONTROL_STREAM)) is None:
            return None
        room_bytes = min(URGENT_BYTES_MAX, self.window.size_bytes // _OVERTAKING_PART)
        overdue = self._copies if self.doubt.is_repeated else []
        for piece in self.doubt.frames_without(CONTROL_STREAM) + overdue:
            is_elsewhere = piece.holders and piece not in control.held
            if is_elsewhere and control.held_bytes + len(piece) <= room_bytes:
                piece.copies = max(piece.copies, len(piece.holders))
                return self._hand_over(piece, CONTROL_STREAM, now_ns)
        return None

    def on_report(self, flow: int, before: int, ranges: Iterable[Range], now_ns: int) -> None:
        """Take the peer's word for what it received: all before `before`, and `ranges`.

        Raises:
            UnexpectedMessageError: It names what was never there.
        """
        ranges = list(ranges)
        if (state := self._flows.get(flow)) is None:
            raise UnexpectedMessageError(f"a report about flow {flow}, which is not there")
        for start, end in [(0, before), *ranges]:
            if not 0 <= start <= end <= state.next_sequence:
                raise UnexpectedMessageError(
                    f"flow {flow}: received [{start}, {end}), it has {state.next_sequence}"
                )
        held = RangeSet([(0, before), *ranges])
        pieces = [p for p in state.out.values() if held.covers(p.sequence, p.sequence + 1)]
        for piece in pieces:
            # The report of small frames may have waited; only for the last one is that short.
            if piece.takes == 1 and (piece is pieces[-1] or len(piece) >= SMALL_BYTES):
                self._last_delivery_ns = now_ns - piece.sent_ns
                error_ns = self._last_delivery_ns - self.delivery_ns
                self.delivery_ns += error_ns // (_SMOOTHING if self.delivery_ns else 1)
            state.early[piece.sequence] = len(piece)
            state.early_bytes += len(piece)
            self._on_reported(piece, now_ns)
        state.move_base(before)
        if pieces and (newest := pieces[-1]).takes == 1:
            delivered_bytes = sum(self.counters.reported.values()) - newest.reported_before_bytes
            self.window.observe(delivered_bytes, self._last_delivery_ns)

    def poll(self, now_ns: int) -> list[int]:
        """Queue copies of overdue frames; return streams to give up. Call it now and then."""
        self.frame_size.observe(sum(self.counters.reported.values()), now_ns)
        if len(self._streams) > 1:
            overdue_ns = self.overdue_ns
            is_tail = not any(self.queue_bytes.values())
            for piece in self._out:
                if now_ns - piece.sent_ns < overdue_ns:
                    break
                is_due = now_ns - piece.sent_ns >= overdue_ns << piece.copies
                if is_due and (is_tail or piece.traffic is not Traffic.BULK):
                    piece.copies += 1
                    self._copies.append(piece)
        lost = self.doubt.poll(now_ns, self.overdue_ns, has_queue=any(self.queue_bytes.values()))
        stall_ns = self.limits.stall_ms * 1_000_000
        stalled = [
            stream
            for stream, state in self._streams.items()
            if state.held
            and now_ns - max(state.heard_ns, next(iter(state.held)).sent_ns) > stall_ns
        ]
        return sorted(lost.union(stalled))

    def _has_backlog_in_flight(self) -> bool:
        others = (traffic for traffic in Traffic if traffic is not Traffic.STATE)
        return sum(map(self.counters.in_flight_bytes, others)) > URGENT_BYTES_MAX

    def _enqueue(self, piece: Piece, *, at_head: bool = False) -> None:
        piece.is_queued = True
        queue = self._queues[piece.traffic]
        (queue.appendleft if at_head else queue.append)(piece)
        self.queue_bytes[piece.traffic] += len(piece)

    def _take_copy(self, stream: int, now_ns: int) -> Piece | None:
        self._copies = [
            piece
            for piece in self._copies
            if not piece.is_reported and len(piece.holders) <= piece.copies
        ]
        late_ns, doubted = now_ns - self.overdue_ns, self.doubt.doubted
        if not (self._copies or doubted) or self._streams[stream].is_late(late_ns):
            return None
        if (trial := self.doubt.choose_trial(stream)) is not None:
            trial.copies = max(trial.copies, len(trial.holders))
            return trial
        if self._streams[stream].is_late(now_ns - self.overdue_ns // 2):
            return None  # on a thin link, it only took its frame a moment after the others
        for at, piece in enumerate(self._copies):
            if piece.holders & doubted:
                continue
            reports_ns = [self._streams[holder].reported_ns for holder in piece.holders]
            is_stuck = max([piece.sent_ns, *reports_ns]) <= late_ns
            if is_stuck and stream not in piece.holders and not piece.is_queued:
                return self._copies.pop(at)
        return None

    def _first(self, traffic: Traffic) -> Piece | None:
        """Return what of a class waits first; what was reported meanwhile is dropped."""
        queue = self._queues[traffic]
        while queue and queue[0].is_reported:
            queue.popleft()
        return queue[0] if queue else None

    def _pop(self, traffic: Traffic) -> Piece | None:
        if (piece := self._first(traffic)) is None:
            return None
        flow = self._flows[piece.flow]
        if piece.takes == 0:
            is_over = flow.kept_bytes + len(piece) > flow.window_bytes
            is_ahead = piece.sequence - flow.base >= FRAMES_AHEAD_MAX
            if is_ahead or (is_over and flow.unreported_bytes):
                return None  # a report lets it go on
        self._queues[traffic].popleft()
        piece.is_queued = False
        self.queue_bytes[traffic] -= len(piece)
        return piece

    def _hand_over(self, piece: Piece, stream: int, now_ns: int) -> Piece:
        size = len(piece)
        flow = self._flows[piece.flow]
        if piece.sequence not in flow.out:
            flow.out[piece.sequence] = piece
            flow.untaken_bytes -= size
            flow.unreported_bytes += size
        else:
            self.counters.again[piece.traffic] += size
        self._out.pop(piece, None)
        self._out[piece] = None
        piece.takes += 1
        piece.sent_ns = now_ns
        piece.reported_before_bytes = sum(self.counters.reported.values())
        piece.holders.add(stream)
        self._streams[stream].hold(piece, now_ns)
        self.shares.charge(piece.traffic, size)
        if piece.traffic is Traffic.CONTROL and any(self.queue_bytes[other] for other in SHARED):
            self.shares.note_overtaking(size)
        self.counters.sent[piece.traffic] += size
        return piece

    def _on_reported(self, piece: Piece, now_ns: int) -> None:
        for stream in piece.holders:
            self._streams[stream].heard_ns = now_ns
            if piece.takes == 1:  # else nobody knows which stream delivered it
                self._streams[stream].reported_ns = now_ns
        taken_ns = (self._streams[stream].held[piece] for stream in piece.holders)
        if len(piece.holders) == piece.takes:  # else a stream that has ended sent it even earlier
            self.arrived_ns = max(self.arrived_ns, min(taken_ns))
        self.counters.reported[piece.traffic] += len(piece)
        piece.is_reported = True
        if piece.is_queued:
            self.queue_bytes[piece.traffic] -= len(piece)
        self._out.pop(piece, None)
        flow = self._flows[piece.flow]
        flow.unreported_count -= 1
        flow.unreported_bytes -= len(piece)
        del flow.out[piece.sequence]
        for stream in piece.holders:
            self._streams[stream].held.pop(piece, None)
            self._streams[stream].held_bytes -= len(piece)
            if len(piece.holders) == 1:
                self.doubt.note_delivery(stream, now_ns)
        piece.holders.clear()
