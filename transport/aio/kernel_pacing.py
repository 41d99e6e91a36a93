"""Tells the kernel how fast each data stream may send: by the rate limit, and for a short queue."""

import socket
import time
from collections import defaultdict
from collections.abc import Collection
from typing import Final, Protocol

from transport.aio.options import pace, restart_bbr
from transport.aio.tcp_info import read_tcp_info
from transport.amst.queue_control import QueueControl
from transport.amst.samples import StreamReading

_RESTART_S: Final = 5.0


class PacedStream(Protocol):
    """A data stream: its number in the session, its socket, and the address that it goes to."""

    number: int
    connection: socket.socket
    path: str


class KernelPacing:
    """Paces the streams of one session. Each path has its own bottleneck."""

    def __init__(self) -> None:
        self._controls: dict[str, QueueControl] = {}
        self._restarted_s: dict[int, float] = {}

    def observe(self, streams: Collection[PacedStream]) -> bool:
        """Read the kernel's counters; return whether there are new rates to `apply`."""
        before = self._rates()
        readings: dict[str, dict[int, StreamReading]] = defaultdict(dict)
        for stream in streams:
            if (reading := read_tcp_info(stream.connection)) is not None:
                readings[stream.path][stream.number] = reading
        self._controls = {path: self._controls.get(path) or QueueControl() for path in readings}
        for path, control in self._controls.items():
            control.observe(readings[path], time.monotonic(), time.time())
        self._skip_bbr_pauses(streams)
        return self._rates() != before

    def apply(self, streams: Collection[PacedStream], limit_bytes_s: float | None) -> bool:
        """Set the rates, within a limit for all together; False where the kernel cannot pace."""
        share = None if limit_bytes_s is None else limit_bytes_s / max(1, len(streams))
        rates = self._rates()
        answers = [
            pace(stream.connection, _lowest(share, rates.get(stream.path))) for stream in streams
        ]
        return all(answers)

    def _skip_bbr_pauses(self, streams: Collection[PacedStream]) -> None:
        """Every 10 s bbr stops for over a round trip to drain the queue, also if there is none.

        That idles a line of 500 ms for 8 % of the time. A restart puts the pause off.
        """
        now_s = time.monotonic()
        if self._restarted_s.keys() - {stream.number for stream in streams}:
            self._restarted_s.clear()  # a fresh bbr takes up an ended stream's part at once
        self._restarted_s = {n: s for n, s in self._restarted_s.items() if now_s < s + _RESTART_S}
        drained = {path for path, control in self._controls.items() if control.is_queue_short}
        for stream in streams:
            if stream.path in drained and stream.number not in self._restarted_s:
                restart_bbr(stream.connection)
                self._restarted_s[stream.number] = now_s

    def _rates(self) -> dict[str, float | None]:
        return {path: control.stream_bytes_s for path, control in self._controls.items()}


def _lowest(*limits: float | None) -> float | None:
    return min((limit for limit in limits if limit is not None), default=None)
