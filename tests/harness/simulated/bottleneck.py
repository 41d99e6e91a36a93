"""A line with a drop-tail queue, as a fluid in virtual time, and TCP senders on it.

A stream is a window that grows until the queue overflows, and a pacing limit. Its counters lag by a
round trip, as the kernel's do.
"""

import math
import random
from collections import deque
from dataclasses import dataclass, field
from statistics import median
from typing import Final, NamedTuple

from transport.amst.queue_control import QueueControl
from transport.amst.samples import StreamReading

_TICK_S: Final = 0.01
_REFILL_S: Final = 10  # a window grows by the path's bytes in this time
_BACKOFF: Final = 0.7  # cubic's


@dataclass(eq=False)
class Sender:
    """Equal streams with a backlog; without a `control`, they are plain TCP."""

    control: QueueControl | None = field(default_factory=QueueControl)
    stream_count: int = 4
    poll_s: tuple[float, float] = (0.1, 0.105)
    window_bytes: float = 30_000
    sent_bytes: float = 0
    acked_bytes: float = 0
    rtt_s: float = math.inf
    least_rtt_s: float = math.inf
    backed_off_s: float = 0
    next_poll_s: float = 0
    acks: deque[tuple[float, float, float]] = field(default_factory=deque)  # due, bytes, rtt

    @property
    def limit_bytes_s(self) -> float:
        return self.stream_count * ((self.control and self.control.stream_bytes_s) or math.inf)

    def readings(self) -> dict[int, StreamReading]:
        reading = StreamReading(
            acked_bytes=round(self.acked_bytes / self.stream_count),
            sent_bytes=round(self.sent_bytes / self.stream_count),
            rtt_us=round(self.rtt_s * 1e6),
            min_rtt_us=round(self.least_rtt_s * 1e6),
            unsent_bytes=100_000,
        )
        return dict.fromkeys(range(self.stream_count), reading)


class Outcome(NamedTuple):
    """Each sender's share of the line, and the median wait in the queue."""

    shares: list[float]
    queue_s: float


@dataclass
class Bottleneck:
    """Every field may be changed between two runs. The queue holds `buffer_s` of the line."""

    senders: list[Sender]
    bytes_s: float = 12e6
    rtt_s: float = 0.1
    buffer_s: float = 0.2
    jitter_s: float = 0
    loss: float = 0
    now_s: float = 0
    queue_s: float = 0
    dice: random.Random = field(default_factory=lambda: random.Random(1))

    def run(self, seconds: float) -> Outcome:
        before = {sender: sender.acked_bytes for sender in self.senders}
        queues_s = [self._tick() for _ in range(round(seconds / _TICK_S))]
        line_bytes = seconds * self.bytes_s * (1 - self.loss)
        shares = [(sender.acked_bytes - before[sender]) / line_bytes for sender in self.senders]
        return Outcome(shares, median(queues_s))

    def _tick(self) -> float:
        self.now_s += _TICK_S
        rtt_s = self.rtt_s + self.queue_s
        offered = {sender: self._send(sender, rtt_s) for sender in self.senders}
        offered_s = sum(offered.values()) / self.bytes_s
        taken_share = min(1, (self.buffer_s + _TICK_S - self.queue_s) / offered_s)
        self.queue_s = max(0, self.queue_s + taken_share * offered_s - _TICK_S)
        for sender, size_bytes in offered.items():
            if taken_share < 1 and self.now_s > sender.backed_off_s + rtt_s:
                sender.window_bytes *= _BACKOFF
                sender.backed_off_s = self.now_s
            took_s = rtt_s + self.dice.uniform(0, self.jitter_s)
            arriving_bytes = size_bytes * taken_share * (1 - self.loss)
            sender.acks.append((self.now_s + took_s, arriving_bytes, took_s))
            self._listen(sender)
        return self.queue_s

    def _send(self, sender: Sender, rtt_s: float) -> float:
        bytes_s = min(sender.window_bytes / rtt_s, sender.limit_bytes_s)
        if bytes_s < sender.limit_bytes_s:
            growth = self.bytes_s * rtt_s / _REFILL_S if sender.backed_off_s else bytes_s / 2
            sender.window_bytes += growth * _TICK_S
        sender.sent_bytes += bytes_s * _TICK_S
        return bytes_s * _TICK_S

    def _listen(self, sender: Sender) -> None:
        while sender.acks and sender.acks[0][0] <= self.now_s:
            _, size_bytes, sender.rtt_s = sender.acks.popleft()
            sender.acked_bytes += size_bytes
            sender.least_rtt_s = min(sender.least_rtt_s, sender.rtt_s)
        if sender.control and sender.acked_bytes and self.now_s >= sender.next_poll_s:
            sender.control.observe(sender.readings(), self.now_s, self.now_s)
            sender.next_poll_s = self.now_s + self.dice.uniform(*sender.poll_s)
