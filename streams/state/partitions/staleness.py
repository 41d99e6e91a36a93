"""How old what a node holds of each region may be, and which clocks are wrong.

The age of a partition's last record from a region is judged by our broker's clock, never by the
node's. It is at least the time since the record was applied, by the monotonic clock. A record from
the future has no known age, and neither has a replayed one: it may have been from the future.

A clock that leads by less than 500 ms plus the link's delay goes unnoticed. Its region's data then
looks fresher by that much.
"""

import math
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple

from connectors.broker_clock import BrokerClock, monotonic_ms
from connectors.log import Log
from schemas.changes import DRIFT_MS_MAX
from schemas.clocks import COUNT_BITS
from streams.monitoring.problems import Problem, ProblemKind, Severity

SKEW_MS_MAX: Final = 1_000  # between a node and its brokers


class _Heard(NamedTuple):
    append_time_ms: int
    applied_ms: float  # monotonic


class Staleness:
    """The measure of one node.

    Args:
        log_: The region's log.
    """

    def __init__(self, log_: Log) -> None:
        self._log = log_
        self._clocks: dict[int, BrokerClock] = {}
        self._heard: dict[int, dict[str, _Heard]] = {}

    def clock(self, partition: int) -> BrokerClock:
        """Return the clock of a partition's leader; somebody has to append through it."""
        if partition not in self._clocks:
            self._clocks[partition] = BrokerClock(self._log, partition)
        return self._clocks[partition]

    def hear(self, partition: int, origin: str, append_time_ms: int) -> None:
        """Note that a new record was applied as it arrived."""
        self._heard.setdefault(partition, {})[origin] = _Heard(append_time_ms, monotonic_ms())

    def age_s(self, partition: int, origin: str) -> float:
        """Return how old a write of a region may be and still be missing; infinite if unknown."""
        heard = self._heard.get(partition, {}).get(origin)
        if heard is None or (delay_ms := self._delay_ms(partition, heard)) < -DRIFT_MS_MAX:
            return math.inf
        return (max(0.0, delay_ms) + monotonic_ms() - heard.applied_ms) / 1_000

    def now_ms(self, partition: int) -> float:
        """Return the Unix time by a leader's clock or the node's, whichever is earlier."""
        return min(time.time() * 1_000, self.clock(partition).now().latest_ms)

    def has_reached(self, partition: int, origin: str, time_ms: int) -> bool:
        """Tell whether a region's log is applied up to a time, by the broker's clock and ours."""
        return (
            time_ms <= self.now_ms(partition) - self.age_s(partition, origin) * 1_000 + SKEW_MS_MAX
        )

    def by_region(self, partitions: Collection[int], regions: Iterable[str]) -> dict[str, float]:
        """Return each region's greatest age in some partitions; an unknown one is left out."""
        ages_s = {
            region: max((self.age_s(p, region) for p in partitions), default=math.inf)
            for region in sorted(regions)
        }
        return {region: round(age_s, 3) for region, age_s in ages_s.items() if age_s < math.inf}

    def clocks_json(self, partitions: Collection[int], regions: Collection[str]) -> dict[str, Any]:
        """Return `clocks` of the status."""
        return {
            "node_ahead_ms": self._node_ahead_ms(partitions),
            "regions_ahead_ms": self.regions_ahead_ms(partitions, regions),
        }

    def problems(self, partitions: Collection[int], regions: Collection[str]) -> Iterator[Problem]:
        """Name the clocks that are wrong."""
        for region, ahead_ms in self.regions_ahead_ms(partitions, regions).items():
            cause = (
                f"the clock of Kafka in {region} is, or was, {ahead_ms / 1_000:,.1f} s ahead of "
                "Kafka's here, so its staleness is unknown"
            )
            remedy = "synchronise the brokers' clocks (NTP)"
            yield Problem("state", ProblemKind.CLOCK_SKEW, Severity.DEGRADED, cause, remedy)
        if abs(skew_ms := self._node_ahead_ms(partitions) or 0) > SKEW_MS_MAX:
            side = "ahead of" if skew_ms > 0 else "behind"
            cause = f"this node's clock is {abs(skew_ms) / 1_000:,.1f} s {side} Kafka's"
            remedy = "synchronise both (NTP)"
            yield Problem("state", ProblemKind.CLOCK_SKEW, Severity.DEGRADED, cause, remedy)

    def _node_ahead_ms(self, partitions: Iterable[int]) -> int | None:
        """Return how far the node's clock is certainly ahead of a leader's; negative: behind."""
        wall_ms = time.time() * 1_000
        known = [clock.now() for clock in map(self.clock, partitions) if clock.is_known]
        skews_ms = (wall_ms - min(max(wall_ms, now.earliest_ms), now.latest_ms) for now in known)
        return max(map(round, skews_ms), key=abs, default=None)

    def regions_ahead_ms(
        self, partitions: Iterable[int], regions: Collection[str]
    ) -> dict[str, int]:
        """Return the regions whose last record came from our broker's future, and by how much."""
        ahead_ms: dict[str, int] = {}
        for partition in partitions:
            for origin, heard in self._heard.get(partition, {}).items():
                delay_ms = self._delay_ms(partition, heard)
                if origin in regions and delay_ms < -DRIFT_MS_MAX:
                    ahead_ms[origin] = max(round(-delay_ms), ahead_ms.get(origin, 0))
        return dict(sorted(ahead_ms.items()))

    def _delay_ms(self, partition: int, heard: _Heard) -> float:
        return self.clock(partition).at(heard.applied_ms).latest_ms - heard.append_time_ms


def ages_ms(stamps: Iterable[int]) -> list[float]:
    """Return how long ago changes were made, by the node's clock. Only metrics rely on that."""
    now_ms = time.time_ns() / 1_000_000
    return [now_ms - (stamp >> COUNT_BITS) for stamp in stamps]
