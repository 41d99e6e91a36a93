"""Tells the writes that an erasure removes from those that it spares. Pure."""

import enum
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from streams.erasure.entries import Entry


class Age(enum.Enum):
    """Whether a write's region had carried out all requests for its subject."""

    STALE = enum.auto()
    FRESH = enum.auto()
    UNKNOWN = enum.auto()


AgeOf = Callable[[str, int], Age]
"""Given a write's region and offset."""


class History(NamedTuple):
    """What judges an entity's writes where a log was truncated or recreated.

    Attributes:
        ends: By region, the end of a log that no longer reaches one of the writes.
        times_ms: By region and offset, the time of a write or a later one of its log, if known.
        withheld: The regions whose writes, and so their deletes, may not come here any more.
    """

    ends: Mapping[str, int] = {}
    times_ms: Mapping[tuple[str, int], int] = {}
    withheld: Collection[str] = ()


@dataclass(frozen=True, slots=True)
class Judge:
    """Judges the writes of one subject in one partition.

    Attributes:
        entries: All requests for the subject.
        evicted: Regions that will never report a cut.
        cutting: By region, the requests for which it is about to cut its log behind all writes.
    """

    entries: Sequence[Entry]
    partition: int
    evicted: Collection[str] = ()
    cutting: Mapping[str, Collection[str]] = field(default_factory=dict)
    history: History = field(default_factory=History)

    def age(self, region: str, offset: int) -> Age:
        """See `AgeOf`."""
        ages = {self._age_for(entry, region, offset) for entry in self.entries}
        return next((age for age in (Age.STALE, Age.UNKNOWN) if age in ages), Age.FRESH)

    def _age_for(self, entry: Entry, region: str, offset: int) -> Age:
        report = entry.report(region)
        is_reused = offset >= entry.rewinds.get(region, {}).get(self.partition, math.inf)
        if (cut := report.cuts.get(self.partition)) is None:
            if region in self.evicted or entry.id in self.cutting.get(region, ()):
                return Age.STALE
            was_seen = offset < entry.request.seen.get(region, {}).get(self.partition, 0)
            return Age.STALE if was_seen and not is_reused else Age.UNKNOWN
        is_lost = offset >= self.history.ends.get(region, math.inf)
        time_ms = self.history.times_ms.get((region, offset))
        # A log that was lost before the request has left no note, and may reuse the offset by now.
        is_older = time_ms is not None and time_ms < min(entry.request.made_ms, report.cut_ms)
        if is_older and region in self.history.withheld:
            return Age.STALE
        if (is_reused or is_lost) and report.cut_ms and time_ms is not None:
            is_stale = time_ms <= max(report.cut_ms, report.late_ms)
        else:
            is_stale = is_lost and not entry.was_finished  # what it has spared stays spared
        return Age.STALE if is_stale or offset < cut else Age.FRESH
