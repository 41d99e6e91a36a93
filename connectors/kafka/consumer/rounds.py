"""Decides which partitions a reader fetches on which connection, and how much of them.

Nearby and on a fast path, one connection to a broker carries everything. Two things change that:

- On a slow path, partitions that are behind take turns on connections of their own, in rounds of
  under a second. Those that are caught up then never wait behind a backlog. If the path loses
  packets, a backlog gets more connections, because loss limits each one's rate under CUBIC.
- At a distant broker, partitions are spread over several connections. A lost packet then holds up
  only some of them; see also `losses`.

If a fast path becomes slow, the large response that is on its way is given up.
"""

import asyncio
import math
from collections.abc import Container
from typing import Final, NamedTuple

from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import Address
from connectors.kafka.consumer.backlog import NEAR_ROUNDS, Backlog, plan_rounds
from connectors.kafka.consumer.followed import Followed, FollowedPartitions
from connectors.kafka.consumer.losses import Losses
from connectors.kafka.protocol.fetch import FetchResponse, PartitionFetch
from connectors.kernel.layout import LENGTH_END
from connectors.log import TopicPartition
from connectors.throughput import BURST_BYTES_MIN, GROWTH, ROUND_S, RecentRate, Throughput

SOME_WAIT_MS: Final = 100  # if some partitions are left out, which may be asked for soon
RESULTS_MAX: Final = 2  # of one partition that wait to be read: one more is asked for meanwhile
DISTANT_S: Final = 0.02  # a round trip
SPREAD: Final = 4  # connections to a distant broker; those for a backlog are numbered after them
DISTANT_BACKLOG: Final = 2  # connections to a broker: one fills the line while the other asks
LOSSY_BACKLOG_MAX: Final = 8
LOSSY_ROUND_BYTES_MIN: Final = 96 << 10  # of each connection; a thin line gains nothing from more
ROUND_TRIPS: Final = 8  # a round lasts at least so many, up to `ROUND_MAX_S`
ROUND_MIN_S: Final = 0.6  # where connections share a queue, a new record may wait for three rounds
ROUND_MAX_S: Final = 4.0
OVERDUE_ROUNDS: Final = 3  # after so many, a response shows how slow the path has become
HOPELESS_ROUNDS: Final = 8  # if its rest may take so many more, it is given up
QUOTA_S: Final = 15.0  # rounds do not grow for so long after a throttle; Kafka averages over 11 s

Channel = tuple[Address, int]
"""A broker, and the number of a connection to it."""
Fetches = dict[TopicPartition, tuple[Followed, PartitionFetch]]


class Round(NamedTuple):
    """One fetch; it gets one of `shares` equal parts of the path.

    That part is expected to carry `planned_bytes`. For a large batch, `bytes_max` may be more.
    """

    fetches: Fetches
    wait_ms: int
    bytes_max: int
    planned_bytes: int
    shares: int
    is_backlog: bool = False


class Rounds:
    """Plans the fetches of one reader, and measures them.

    Args:
        cluster: The reader's connections.
        followed: The reader's partitions.
        partition_bytes: The most of one partition in a response; one larger batch still passes.
        response_bytes: The most in a response.
        is_copying: It may read all of a cluster, so it begins with small rounds, and may spread.

    Attributes:
        channels: Those that partitions belonged to in the last `plan`; empty if that is outdated.
        spread: Over how many connections to a broker it spread the partitions that are caught up.
        slow_rate: Of all connections together.
    """

    def __init__(
        self,
        cluster: Cluster,
        followed: FollowedPartitions,
        partition_bytes: int,
        response_bytes: int,
        *,
        is_copying: bool,
    ) -> None:
        self.channels: set[Channel] = set()
        self.spread = 1
        self.slow_rate = RecentRate()
        self._connections = cluster.connections
        self._followed = followed
        self._partition_bytes, self._response_bytes = partition_bytes, response_bytes
        self._is_copying = is_copying
        self._throughput = Throughput() if is_copying else Throughput(response_bytes)
        self._losses = Losses()
        self._quota_until_s = 0.0
        self._received_bytes = 0
        self._mean_bytes_per_s = self._mean_at_s = 0.0  # over about `QUOTA_S`, with the pauses
        self._first_bytes: dict[Channel, tuple[float, int]] = {}  # when, and after how many others

    def plan(self, busy: Container[Channel], wait_ms: int) -> dict[Channel, Round]:
        """Return the next fetch of each idle channel that has something to ask for."""
        round_bytes = self._throughput.bytes_in(self._round_s)
        behind: dict[TopicPartition, Followed] = {}
        if self._throughput.is_limit and round_bytes < self._response_bytes:
            behind = {tp: f for tp, f in self._followed.items() if f.leader and f.offsets_behind}
        # Each connection's empty fetches would take some of a line that is full.
        is_full = any(_backlog(f).size_bytes > NEAR_ROUNDS * round_bytes for f in behind.values())
        is_distant = self._is_copying and self._connections.tcp_round_trip_s > DISTANT_S
        self.spread = SPREAD if is_distant and not is_full else 1
        self.channels = set()
        rounds = self._backlog_rounds(behind, busy)
        shares = len(self.channels) + 1
        by_channel: dict[Channel, Fetches] = {}
        if behind and not is_full:
            wait_ms = SOME_WAIT_MS
        for tp, followed in self._followed.items():
            if followed.leader is None:
                wait_ms = SOME_WAIT_MS
            elif tp not in behind:
                channel = (followed.address, followed.number % self.spread)
                self.channels.add(channel)
                if channel in busy:
                    continue
                if _is_ready(followed):
                    fetch = followed.fetch or followed.fetch_of(tp, self._partition_bytes)
                    followed.fetch = fetch
                    by_channel.setdefault(channel, {})[tp] = (followed, fetch)
                else:
                    wait_ms = SOME_WAIT_MS
        bytes_max = min(self._response_bytes, self._throughput.bytes_in(self._round_s / shares))
        for channel, fetches in by_channel.items():
            rounds[channel] = Round(fetches, wait_ms, bytes_max, bytes_max, shares)
        return rounds

    def note_bytes(self, channel: Channel, size_bytes: int) -> None:
        """Count a piece of a response. Time counts from the first: a broker may have waited."""
        if channel not in self._first_bytes:
            now_s = asyncio.get_running_loop().time()
            self._first_bytes[channel] = (now_s, self._received_bytes)
            self._mean_bytes_per_s *= math.exp((self._mean_at_s - now_s) / QUOTA_S)
            self._mean_at_s = now_s
        self._received_bytes += size_bytes
        self._mean_bytes_per_s += size_bytes / QUOTA_S

    def note_progress(self, channel: Channel) -> None:
        """Take note that a response is still arriving."""
        size_bytes, took_s = self._arrived(channel)
        if took_s > ROUND_MIN_S / GROWTH:
            self.slow_rate.note(size_bytes / took_s, asyncio.get_running_loop().time())

    def gives_up(self, channel: Channel, round_: Round, bytes_per_s: float) -> bool:
        """Tell whether a response arrives far more slowly than planned; if so, learn that rate."""
        size_bytes, took_s = self._arrived(channel)
        is_large = self._is_copying and round_.planned_bytes > BURST_BYTES_MIN
        if not is_large or took_s < OVERDUE_ROUNDS * self._round_s:
            return False
        left_bytes = round_.planned_bytes - size_bytes / round_.shares
        if left_bytes <= bytes_per_s * HOPELESS_ROUNDS * self._round_s:
            return False
        self._throughput.limit_to(bytes_per_s * round_.shares)
        del self._first_bytes[channel]
        return True

    def note_response(self, channel: Channel, round_: Round, response: FetchResponse) -> float:
        """Learn the path's rate, or the one that a quota allows; returns how long it arrived."""
        now_s, (size_bytes, took_s) = asyncio.get_running_loop().time(), self._arrived(channel)
        if round_.is_backlog:
            self.note_progress(channel)
        elif self.spread > 1:
            own_bytes = sum(len(data.records) for data in response.partitions.values())
            trips = took_s / max(DISTANT_S, self._connections.tcp_round_trip_s)
            if own_bytes:
                out_of_order = self._connections.out_of_order_packets(*channel)
                self._losses.note_response(channel, own_bytes, trips, out_of_order)
            if self._losses.take_replacement(channel, now_s):
                self._connections.replace(*channel)
        self._first_bytes.pop(channel, None)
        if throttle_s := response.throttle_time_ms / 1_000:
            # That is about the time in which the quota would allow what was asked for.
            self._quota_until_s = now_s + throttle_s + QUOTA_S
            self._throughput.limit_to(
                round_.bytes_max * round_.shares / max(self._round_s, throttle_s)
            )
        elif took_s > ROUND_S / GROWTH:
            self._throughput.note(size_bytes, took_s, usual_s=ROUND_S / 2)
        elif now_s > self._quota_until_s:
            self._throughput.note(size_bytes * round_.shares, took_s * round_.shares, math.inf)
        if now_s < self._quota_until_s:
            self.slow_rate.note(self._mean_bytes_per_s, now_s)
        return took_s

    def note_failure(self, channel: Channel) -> None:
        """Ask for less if a response broke off: some paths keep no connection for long."""
        self._throughput.note_failure(*self._arrived(channel))
        self._first_bytes.pop(channel, None)

    @property
    def _trip_s(self) -> float:
        return min(self._connections.least_response_s, ROUND_MAX_S / ROUND_TRIPS)

    @property
    def _round_s(self) -> float:
        return max(ROUND_MIN_S, ROUND_TRIPS * self._trip_s)

    def _arrived(self, channel: Channel) -> tuple[int, float]:
        """Return what all connections have received since a response began, and in what time."""
        now_s = asyncio.get_running_loop().time()
        since_s, before_bytes = self._first_bytes.get(channel, (now_s, self._received_bytes))
        return self._received_bytes - before_bytes, now_s - since_s

    def _backlog_connections(self, address: Address, broker_count: int) -> int:
        if self._trip_s <= DISTANT_S:
            return 1
        lanes = range(SPREAD, SPREAD + DISTANT_BACKLOG)
        if not any(self._connections.out_of_order_packets(address, lane) for lane in lanes):
            return DISTANT_BACKLOG
        round_bytes = self._throughput.bytes_in(self._round_s / broker_count)
        return min(LOSSY_BACKLOG_MAX, max(DISTANT_BACKLOG, round_bytes // LOSSY_ROUND_BYTES_MIN))

    def _backlog_rounds(
        self, behind: dict[TopicPartition, Followed], busy: Container[Channel]
    ) -> dict[Channel, Round]:
        by_broker: dict[Address, list[TopicPartition]] = {}
        for tp, followed in behind.items():
            by_broker.setdefault(followed.address, []).append(tp)
        for address, tps in by_broker.items():
            count = self._backlog_connections(address, len(by_broker))
            self.channels.update((address, SPREAD + n) for n in range(min(count, len(tps))))
        rounds, shares = {}, len(self.channels)
        round_bytes = self._throughput.bytes_in(self._round_s / max(1, shares))
        trip_bytes = self._throughput.bytes_per_s * self._trip_s
        for address, tps in by_broker.items():
            ready = {tp: _backlog(behind[tp]) for tp in tps if _is_ready(behind[tp])}
            idle = sorted(c for c in self.channels if c[0] == address and c not in busy)
            plans = plan_rounds(ready, len(idle), round_bytes, self._partition_bytes, trip_bytes)
            for channel, limits in zip(idle, plans, strict=False):
                fetches = {tp: (behind[tp], behind[tp].fetch_of(tp, limits[tp])) for tp in limits}
                bytes_max = max(round_bytes + LENGTH_END, *limits.values())
                rounds[channel] = Round(
                    fetches, SOME_WAIT_MS, bytes_max, round_bytes, shares, is_backlog=True
                )
        return rounds


def _is_ready(followed: Followed) -> bool:
    return not (followed.is_paused or followed.is_asked or len(followed.results) >= RESULTS_MAX)


def _backlog(followed: Followed) -> Backlog:
    return Backlog(followed.offsets_behind, followed.sizes)
