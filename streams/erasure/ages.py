"""Tells the writes that an erasure removes from those that it spares. Pure."""

import enum
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from streams.erasure.entries import Entry


class Age(enum.Enum):
    """Whether a write's region had carried out all requests for its subject."""

    STALE = enum.auto()
    FRESH = enum.auto()
    UNKNOWN = enum.auto()


AgeOf = Callable[[str, int], Age]
"""Given a write's region and offset."""


@dataclass(frozen=True, slots=True)
class Judge:
    """Judges the writes of one subject in one partition.

    Attributes:
        entries: All requests for the subject.
        evicted: Regions that will never report a cut.
        presuming: The requests for which every write without a known cut is stale.
        ends: Of logs that were truncated or recreated. A later write is from before that.
    """

    entries: Sequence[Entry]
    partition: int
    evicted: Collection[str] = ()
    presuming: Collection[str] = ()
    ends: Mapping[str, int] = field(default_factory=dict)

    def age(self, region: str, offset: int) -> Age:
        """See `AgeOf`."""
        age, is_of_lost_log = Age.FRESH, offset >= self.ends.get(region, math.inf)
        for entry in self.entries:
            cut = entry.report(region).cuts.get(self.partition)
            if cut is not None:
                # What a finished request has spared stays spared.
                if offset < cut or (is_of_lost_log and not entry.was_finished):
                    return Age.STALE
            elif region in self.evicted or entry.id in self.presuming:
                return Age.STALE
            else:
                age = Age.UNKNOWN
        return age
