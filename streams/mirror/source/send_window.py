"""How much of a class of traffic may be unacknowledged. Pure: times are passed in.

What was sent cannot be overtaken, neither on the link nor in the target's queue. So the window
holds only about a second of what the target acknowledges, whichever of the two is the limit.

It also covers the delay that does not depend on size: round trips and the commit. That is the least
delay seen. It is measured anew whenever a piece of a backlog travels nearly alone, which is where
the window ends up if that delay has grown. A long delay is checked now and then by closing the
window that far, because the queue that it allows would hide a shorter one.

Commits come too late to keep up with TCP's slow start on a long link. So until one of them is
overdue, the window holds at least what the link is ready to carry in its round trips.

After a pause the path may be slower, so the window opens again only as commits come.
"""

from typing import Final, NamedTuple

from connectors.throughput import (
    FIRST_BYTES_PER_S,
    GROWTH,
    ROUND_BYTES_MIN,
    ROUND_S,
    Burst,
    RecentRate,
    Throughput,
)

DELAYS: Final = 3  # for the transaction before its own, for that one, and for room to grow
ROUND_TRIPS: Final = 6  # a lost packet may be lost again, and a full queue doubles each trip
PIECES: Final = 3  # into which a round is cut, so that the window is refilled before it is empty
ALONE_BYTES: Final = 2 * ROUND_BYTES_MIN  # the least window, and some caught-up records
LONG_DELAY_S: Final = 0.3
UNCHECKED_S: Final = 0.4  # the most that counts of it before the first check
PROBE_SPANS: Final = 30  # of full windows, between two checks of a long delay


class Sent(NamedTuple):
    """A range in flight, with what the window had counted when it left."""

    to_offset: int
    size_bytes: int
    is_backlog: bool
    sent_s: float
    acknowledged_bytes: int
    acknowledged_s: float
    ahead_bytes: int


class SendWindow:
    """Caught-up partitions may overfill it by a piece, so that no backlog locks them out.

    Small ranges have a piece of their own, because large ones take long once the path has slowed.

    Args:
        bytes_max: Its size however fast the path is.

    Attributes:
        slow_rate: Of acknowledgements, while the window holds back a backlog.
        link_rtt_s: The link's round trip without queues; 0 if unknown. It needs no check.
    """

    def __init__(self, bytes_max: int) -> None:
        self.slow_rate = RecentRate()
        self.link_rtt_s = 0.0
        self._link_bytes = 0
        self._is_starting = True
        self._bytes_max = bytes_max
        self._throughput = Throughput()
        self._burst = Burst()
        self._bytes = {True: 0, False: 0}  # in flight, by `is_backlog`
        self._quiet_bytes = 0  # of those that are caught up, the small ranges
        self._acknowledged_bytes = 0
        self._acknowledged_s = self._probe_at_s = 0.0
        self._is_probing = False
        self._delay_s: float | None = None
        self._delay_bytes = ROUND_BYTES_MIN  # of the range that it was measured with, if larger

    @property
    def in_flight_bytes(self) -> int:
        """All that is not acknowledged."""
        return sum(self._bytes.values())

    @property
    def round_bytes(self) -> int:
        """What the path carries in a round."""
        return self._throughput.bytes_in(ROUND_S)

    @property
    def piece_bytes(self) -> int:
        """How much of one partition is sent in its turn."""
        piece_bytes = self._throughput.bytes_in(0 if self._is_probing else ROUND_S / PIECES)
        return min(piece_bytes, self._burst.size_bytes // 2)

    def widen(self, bytes_max: int) -> None:
        """Raise the upper bound."""
        self._bytes_max = bytes_max

    def follow_link(self, rtt_s: float, bytes_per_s: float, now_s: float) -> None:
        """Take the link's round trip, and the rate that it is ready to carry."""
        self.link_rtt_s = rtt_s
        self.fade(now_s)
        earlier_bytes, self._link_bytes = self._link_bytes, int(bytes_per_s * ROUND_TRIPS * rtt_s)
        if self._link_bytes > earlier_bytes:
            self._burst.allow(self._link_bytes)

    def fade(self, now_s: float) -> None:
        """Trust less in what the path carried earlier; call it before sending."""
        self._burst.fade(now_s, half_life_s=self._span_s(0) / 2)

    def has_room(self, size_bytes: int, *, is_backlog: bool) -> bool:
        """Tell whether a range may leave; the last one may overfill the window."""
        limit_bytes = min(self._limit_bytes(size_bytes), self._burst.size_bytes, self._bytes_max)
        if self.in_flight_bytes < limit_bytes:
            return True
        if is_backlog:  # nor may they lock out a backlog
            return not self._bytes[True] and self.in_flight_bytes < self._bytes_max
        is_quiet = _is_quiet(size_bytes, is_backlog=False)
        ahead_bytes = self._quiet_bytes if is_quiet else self._bytes[False]
        return ahead_bytes + size_bytes <= min(self.piece_bytes, self._bytes_max // PIECES)

    def send(self, to_offset: int, size_bytes: int, now_s: float, *, is_backlog: bool) -> Sent:
        """Count a range; the result goes to `acknowledge` or `abandon`."""
        if not self.in_flight_bytes:
            self._acknowledged_s = now_s
        counted = (self._acknowledged_bytes, self._acknowledged_s, self.in_flight_bytes)
        self._bytes[is_backlog] += size_bytes
        if _is_quiet(size_bytes, is_backlog=is_backlog):
            self._quiet_bytes += size_bytes
        return Sent(to_offset, size_bytes, is_backlog, now_s, *counted)

    def acknowledge(self, ranges: list[Sent], now_s: float) -> None:
        """Take all ranges that one transaction has committed."""
        newest = max(ranges, key=lambda sent: (sent.is_backlog, sent.sent_s, sent.ahead_bytes))
        delay_s = now_s - newest.sent_s
        is_alone = max(newest.ahead_bytes, self.in_flight_bytes - newest.size_bytes) <= ALONE_BYTES
        self._acknowledged_bytes += sum(map(self._remove, ranges))
        size_bytes = self._acknowledged_bytes - newest.acknowledged_bytes
        # Some of these bytes were on their way before the newest range left.
        took_s, self._acknowledged_s = now_s - newest.acknowledged_s, now_s
        self._throughput.note(size_bytes, took_s, self._span_s(newest.size_bytes))
        self.fade(now_s)
        self._burst.allow(GROWTH * size_bytes)
        if newest.is_backlog and delay_s > self._span_s(newest.size_bytes):
            self._is_starting = False
        is_closed = self.round_bytes <= max(ROUND_BYTES_MIN, newest.size_bytes)
        is_measure = is_alone and (self._is_probing or (newest.is_backlog and is_closed))
        if self._delay_s is None or delay_s < self._delay_s or is_measure:
            self._delay_s, self._delay_bytes = delay_s, max(ROUND_BYTES_MIN, newest.size_bytes)
        if self._is_probing and is_alone:
            self._is_probing = False
            self._probe_at_s = now_s + PROBE_SPANS * self._span_s(0)
        elif newest.is_backlog and now_s >= self._probe_at_s and delay_s > 1.5 * ROUND_S:
            self._is_probing = (
                self._is_probing or self._delay_s > LONG_DELAY_S + 2 * self.link_rtt_s
            )
        if newest.is_backlog and delay_s > ROUND_S / 2 and self.round_bytes < self._bytes_max / 2:
            self.slow_rate.note(size_bytes / took_s, now_s)

    def abandon(self, sent: Sent, now_s: float) -> None:
        """Take a range that the target wants no more; if it was overdue, the path has slowed."""
        if now_s - sent.sent_s > DELAYS * self._span_s(sent.size_bytes):
            self._is_starting = False
            self._throughput.note_failure(self.in_flight_bytes, now_s - sent.sent_s)
        self._remove(sent)

    def _limit_bytes(self, size_bytes: int) -> int:
        if self._is_probing:
            return ROUND_BYTES_MIN
        measured_bytes = self._throughput.bytes_in(self._span_s(size_bytes))
        if not (self._is_starting and self._link_bytes):
            return measured_bytes
        is_guess = self._throughput.bytes_per_s == FIRST_BYTES_PER_S
        return max(self._link_bytes, self.round_bytes if is_guess else measured_bytes)

    def _remove(self, sent: Sent) -> int:
        self._bytes[sent.is_backlog] -= sent.size_bytes
        if _is_quiet(sent.size_bytes, is_backlog=sent.is_backlog):
            self._quiet_bytes -= sent.size_bytes
        return sent.size_bytes

    def _span_s(self, size_bytes: int) -> float:
        """The delay of one huge record may be all transfer, so only a part of it counts."""
        delay_s = self._delay_s or 0.0
        if not self._probe_at_s:  # the first commits are often slow
            delay_s = min(delay_s, UNCHECKED_S)
        part = min(1.0, max(ROUND_BYTES_MIN, size_bytes) / self._delay_bytes)
        if self._delay_bytes > ALONE_BYTES:
            part /= 2
        return ROUND_S + max(DELAYS * delay_s * part, ROUND_TRIPS * self.link_rtt_s)


def _is_quiet(size_bytes: int, *, is_backlog: bool) -> bool:
    return not is_backlog and size_bytes <= ROUND_BYTES_MIN
