"""The clock of the leader of a partition of `dwcp.state`, as the append times tell it.

Stamps are judged by that clock, so no host's wall clock is of any use for them. An append was
stamped between its request and its response. That bounds the broker's time, and the event loop's
monotonic clock carries the bounds forward (Corbett et al., "Spanner", OSDI 2012, section 3).
"""

import asyncio
import math
from typing import Final, NamedTuple

from connectors.log import Appended, Log, NewRecord
from schemas.state_records import MARK

STATE_TOPIC: Final = "dwcp.state"
FRESH_MS: Final = 5_000  # after that, the clock may have been set
_DRIFT: Final = 1e-4  # between two clocks that nobody sets
_MARK: Final = NewRecord(None, MARK)


class Bounds(NamedTuple):
    """The broker's time at some moment, Unix milliseconds; infinite while it is unknown."""

    earliest_ms: float
    latest_ms: float


def monotonic_ms() -> float:
    """Return the event loop's time."""
    return asyncio.get_running_loop().time() * 1_000


class BrokerClock:
    """Appends to one partition, and learns its leader's time from that.

    Attributes:
        jumps: How often an append time contradicted the ones before: the clock was set, or the
            partition has another leader.
    """

    def __init__(self, log: Log, partition: int) -> None:
        self._log = log
        self._partition = partition
        self._known = Bounds(-math.inf, math.inf)
        self._known_at_ms: float | None = None
        self.jumps = 0

    @property
    def is_known(self) -> bool:
        """Whether an append has told the time."""
        return self._known_at_ms is not None

    @property
    def is_fresh(self) -> bool:
        """Whether an append has told the time lately."""
        return self._known_at_ms is not None and monotonic_ms() - self._known_at_ms < FRESH_MS

    def now(self) -> Bounds:
        """Return the broker's time."""
        return self.at(monotonic_ms())

    def at(self, moment_ms: float) -> Bounds:
        """Return the broker's time at a moment of `monotonic_ms`."""
        elapsed_ms = 0.0 if self._known_at_ms is None else moment_ms - self._known_at_ms
        drift_ms = abs(elapsed_ms) * _DRIFT
        earliest_ms, latest_ms = self._known
        return Bounds(earliest_ms + elapsed_ms - drift_ms, latest_ms + elapsed_ms + drift_ms)

    async def append(self, record: NewRecord) -> Appended:
        """Append a record; see `Log.append`."""
        sent_ms = monotonic_ms()
        appended = await self._log.append(STATE_TOPIC, self._partition, [record])
        answered_ms = monotonic_ms()
        # Append times are whole milliseconds, and so are the times of some event loops.
        told = Bounds(appended.time_ms - 1, appended.time_ms + 2 + answered_ms - sent_ms)
        expected = self.at(answered_ms)
        both = Bounds(max(told[0], expected[0]), min(told[1], expected[1]))
        has_jumped = both.earliest_ms > both.latest_ms
        self.jumps += has_jumped
        self._known, self._known_at_ms = told if has_jumped else both, answered_ms
        return appended

    async def mark(self) -> int:
        """Append an empty batch, which changes no entity, and return its append time."""
        return (await self.append(_MARK)).time_ms

    async def wait_past(self, time_ms: int) -> None:
        """Wait until the broker's clock, which must be known, is beyond a millisecond."""
        if (wait_ms := time_ms + 1 - self.now().earliest_ms) > 0:
            await asyncio.sleep(wait_ms / 1_000)
