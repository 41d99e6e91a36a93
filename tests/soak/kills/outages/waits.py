"""Records how long calls and streams wait, and judges a row of the table. Does no I/O."""

import contextlib
import enum
import math
import time
from collections import Counter, defaultdict
from dataclasses import dataclass

from dwcp.config.group import GroupConfig

MARGIN_S = 5


class Probe(enum.StrEnum):
    """A column of the table. A stream's wait counts from the start of the write that it shows."""

    KEYED_WRITE = enum.auto()
    PLAIN_WRITE = enum.auto()
    READ = enum.auto()
    LIVE_QUERY = enum.auto()
    TO_PEER = enum.auto()
    KEY = enum.auto()
    LOG_APPEND = enum.auto()
    HEARTBEAT = enum.auto()
    MIRROR_IN = enum.auto()
    MIRROR_OUT = enum.auto()
    STOCK_RECORD = enum.auto()
    STOCK_TRANSACTION = enum.auto()


class Aim(enum.Enum):
    """The kind of event, which decides how long a probe may wait."""

    PLANNED = enum.auto()
    LOST_NODE = enum.auto()
    LOST_BROKER = enum.auto()
    NO_KAFKA = enum.auto()


class Tally:
    """The waits and losses since the last row. A lane is one caller or stream of a probe."""

    def __init__(self, clock=time.monotonic):
        self._clock = clock
        self._pending = defaultdict(dict)  # start times by (probe, lane), then by number
        self._served_s = {}  # by (probe, lane): when the last finished wait began
        self.reset_waits()
        self.reset_losses()

    def reset_waits(self):
        self._longest_s = defaultdict(float)
        self.errors = Counter()

    def reset_losses(self):
        self.expired_hosts = defaultdict(set)  # by region
        self.lost_leases = 0

    def begin(self, probe, lane, number=0):
        self._pending[probe, lane][number] = self._clock()

    def end(self, probe, lane, number=0):
        """End a lane's waits up to a number, because a stream may skip to the newest value."""
        pending = self._pending[probe, lane]
        for ended in [each for each in pending if each <= number]:
            began_s = self._served_s[probe, lane] = pending.pop(ended)
            self._longest_s[probe] = max(self._longest_s[probe], self._clock() - began_s)

    @contextlib.contextmanager
    def waiting(self, probe, lane):
        self.begin(probe, lane)
        yield
        self.end(probe, lane)

    def lagging(self, since_s):
        """Return the probes that are stuck, or have finished nothing that began after a time."""
        unproven = {
            probe
            for probe, lane in self._pending
            if self._served_s.get((probe, lane), -math.inf) < since_s
        }
        unproven.discard(Probe.HEARTBEAT)  # too rare to wait for; keyed writes take the same path
        return unproven | {probe for probe, age_s in self._ages() if age_s > MARGIN_S}

    def longest_waits_s(self):
        """Return each probe's longest wait, also if that has not ended."""
        longest_s = self._longest_s.copy()
        for probe, age_s in self._ages():
            longest_s[probe] = max(longest_s[probe], age_s)
        return {probe: round(longest_s[probe], 1) for probe in Probe if probe in longest_s}

    def _ages(self):
        for (probe, _), pending in self._pending.items():
            if pending:
                yield probe, self._clock() - min(pending.values())


@dataclass(frozen=True)
class Verdict:
    bound_s: float | None
    misses: list[str]


def judge(aim, tally):
    """Compare the row that ends now with its aim."""
    misses = ["expired_hosts"] if any(tally.expired_hosts.values()) else []
    waits_s = tally.longest_waits_s()
    match aim:
        case Aim.NO_KAFKA:
            return Verdict(None, misses)
        case Aim.PLANNED:
            bound_s = MARGIN_S
        case Aim.LOST_NODE:
            bound_s = GroupConfig().session_timeout_s + MARGIN_S
        case Aim.LOST_BROKER:
            bound_s = round(waits_s[Probe.STOCK_TRANSACTION] + MARGIN_S, 1)
    bounds_s = dict.fromkeys((Probe.STOCK_RECORD, Probe.STOCK_TRANSACTION), math.inf)
    if aim is Aim.LOST_BROKER:
        bounds_s[Probe.READ] = MARGIN_S
    misses += [probe for probe, wait_s in waits_s.items() if wait_s > bounds_s.get(probe, bound_s)]
    if tally.lost_leases:
        misses.append("lost_leases")
    return Verdict(bound_s, misses)


class Audit:
    """Counts acknowledged writes, and by place those that are missing or repeated."""

    def __init__(self):
        self.checked, self.lost, self.duplicated = 0, Counter(), Counter()

    def compare(self, place, acknowledged, stored):
        """Take the numbers of acknowledged writes, and a `Counter` of the numbers found."""
        self.checked += len(acknowledged)
        self.lost += {place: sum(not stored[number] for number in acknowledged)}
        self.duplicated += {place: sum(count > 1 for count in stored.values())}

    def compare_step(self, place, step, attempts):
        """Take how much a sum grew by one acknowledged add; each failed attempt may count too."""
        self.checked += 1
        self.lost += {place: max(0, 1 - step)}
        self.duplicated += {place: max(0, step - attempts)}

    def compare_sums(self, place, acknowledged_count, stored_count, stored_sum):
        """Take the count and the sum of writes that were numbered from 1."""
        surplus = stored_count - acknowledged_count
        have_cancelled_out = not surplus and stored_sum != sum(range(acknowledged_count + 1))
        self.checked += acknowledged_count
        self.lost += {place: max(-surplus, int(have_cancelled_out))}
        self.duplicated += {place: max(surplus, int(have_cancelled_out))}
