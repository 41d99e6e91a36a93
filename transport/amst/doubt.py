"""Tells a data stream that is lost from one that is slow. Pure.

A TCP proxy may acknowledge bytes and drop them, so the kernel sees nothing wrong. A timeout cannot
tell that from a thin link behind the proxy, where sending everything again makes matters worse.
So silence only raises a doubt, and a race decides it:

1. A stream stays silent although the peer has answered a later heartbeat. It is doubted, and so are
   the other quiet ones, because a proxy tends to lose idle connections together.
2. A trusted stream, newly dialled if need be, sends a copy of one frame: the trial.
3. If a silent stream delivers first, the doubt is over. If the trial does, the doubted are lost.
"""

from collections.abc import Mapping
from typing import Final

from transport.amst.limits import CONTROL_STREAM, SchedulerLimits
from transport.amst.piece import Piece
from transport.amst.stream import OutgoingStream

_PATIENCE_FACTORS: Final = (1, 1, 2, 4, 8)  # by doubts in a row: a second loss is found as soon
_MS: Final = 1_000_000


class Doubt:
    """Which of a session's data streams may be lost.

    Args:
        streams: All of them, and the control connection; changed in place.
        limits: Sizes and times.

    Attributes:
        doubted: Their numbers. The set is replaced, never changed, so reading takes no lock.
        echoed_ns: When the newest heartbeat was sent that the peer has answered.
        waiting_since_ns: Since when frames have waited while no data stream delivered any.
    """

    def __init__(self, streams: Mapping[int, OutgoingStream], limits: SchedulerLimits) -> None:
        self.doubted: frozenset[int] = frozenset()
        self.echoed_ns = 0
        self.waiting_since_ns: int | None = None
        self._streams = streams
        self._limits = limits
        self._silent: set[int] = set()
        self._trial: Piece | None = None
        self._raised_count = 0
        self._raised_ns = 0

    @property
    def is_repeated(self) -> bool:
        """Whether new streams have not helped, so that the next doubt takes longer."""
        return _PATIENCE_FACTORS[self._raised_count] > 1

    def is_relieved(self, stream: int) -> bool:
        """Tell whether a stream is doubted, and a trusted one can do its work."""
        return stream in self.doubted and self._has_trusted()

    def note_delivery(self, stream: int, now_ns: int) -> None:
        """Note that a stream works."""
        state = self._streams[stream]
        state.delivered_ns = now_ns
        state.silent_since_ns = now_ns if state.held else None
        if stream == CONTROL_STREAM:
            return
        if state.reported_ns > state.opened_ns >= self._raised_ns:  # replacing has helped
            self._raised_count = 0
        if stream in self.doubted:
            self.doubted = frozenset() if stream in self._silent else self.doubted - {stream}
        if not self.doubted:  # writing a trial ends no stall
            self.waiting_since_ns = None

    def forget(self, stream: int) -> None:
        """Note that a stream has ended."""
        self.doubted -= {stream}

    def choose_trial(self, stream: int) -> Piece | None:
        """Return the frame that a stream should race the doubted with, if one is needed."""
        if not self.doubted or stream in self.doubted or self._has_trial():
            return None
        # On a link that is only slow, the last of the largest frames cannot win.
        frames = self.frames_without(stream)
        self._trial = max(frames, key=lambda piece: (len(piece), piece.sequence), default=None)
        return self._trial

    def frames_without(self, stream: int) -> list[Piece]:
        """Return the frames that doubted streams hold and this one does not."""
        held = (piece for number in sorted(self.doubted) for piece in self._streams[number].held)
        return [piece for piece in held if stream not in piece.holders]

    def poll(self, now_ns: int, overdue_ns: int, *, has_queue: bool) -> frozenset[int]:
        """Doubt the silent streams, and return those that have lost their race."""
        streams = self._data_streams()
        if not has_queue and not any(state.held for state in streams.values()):
            self.waiting_since_ns = None
        elif self.waiting_since_ns is None:
            self.waiting_since_ns = now_ns
        if self.doubted and self._is_decided():
            return self.doubted
        if now_ns - self._raised_ns > self._limits.stall_ms * _MS:
            self._raised_count = 0
        for number, state in streams.items():
            if number not in self.doubted and self._is_silent(state, now_ns, overdue_ns):
                self._raise(number, now_ns)
        return frozenset()

    def _is_silent(self, state: OutgoingStream, now_ns: int, overdue_ns: int) -> bool:
        # Without that answer, the peer or the whole path is slow, and no other stream would help.
        if state.silent_since_ns is None or self.echoed_ns <= state.silent_since_ns:
            return False
        patience_ns = 2 * max(self._limits.overdue_ms * _MS, overdue_ns // 3)  # two deliveries
        if now_ns - state.silent_since_ns < patience_ns * _PATIENCE_FACTORS[self._raised_count]:
            return False
        return state.is_late(now_ns - patience_ns) or any(piece.copies for piece in state.held)

    def _raise(self, silent: int, now_ns: int) -> None:
        streams, late_ns = self._data_streams(), now_ns - self._limits.overdue_ms * _MS
        if self._silent.isdisjoint(self.doubted):
            self._silent = {silent} | {n for n, state in streams.items() if state.is_late(late_ns)}
        quiet = {
            number
            for number, state in streams.items()
            if max(state.opened_ns, state.delivered_ns) <= late_ns
        }
        self.doubted |= quiet | {silent}
        self._trial = None
        self._raised_count = min(self._raised_count + 1, len(_PATIENCE_FACTORS) - 1)
        self._raised_ns = now_ns

    def _is_decided(self) -> bool:
        if self._trial is not None and self._trial.is_reported:
            return True
        return self._has_trusted() and not any(self._streams[n].held for n in self.doubted)

    def _has_trial(self) -> bool:
        if (trial := self._trial) is None:
            return False
        return trial.is_reported or not trial.holders <= self.doubted | {CONTROL_STREAM}

    def _has_trusted(self) -> bool:
        streams = self._data_streams().items()
        return any(n not in self.doubted and not state.is_retiring for n, state in streams)

    def _data_streams(self) -> dict[int, OutgoingStream]:
        return {n: state for n, state in self._streams.items() if n != CONTROL_STREAM}
