"""When a partition took no writes in a region, and how long that puts off an expiry. Pure.

An outage is a gap between the marks with which owners say that they take writes. So every reader of
a region's log finds the same outages: the owner, its successors and the other regions.
"""

import bisect
import math
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple

GAP_MS_MAX: Final = 3_000  # an owner marks the time every one or two seconds
MARK_VALID_MS: Final = 500  # after a mark, in which its owner is taken to serve still
GRACE_MS_MIN: Final = 15_000  # a client may need that long to give up a request and send it again
GRACE_MS_MAX: Final = 300_000  # unless the outage was longer; no client retries beyond it
OUTAGES_KEPT: Final = 32


class Outage(NamedTuple):
    """Append times in Unix milliseconds."""

    start_ms: int
    end_ms: int


@dataclass(slots=True)
class Availability:
    """What one region's log of a partition says about its owners.

    Attributes:
        marked_ms: The last mark of an owner that took writes; None after a state transfer, which
            brings no marks.
        is_reported: False while the owner is of a release whose marks do not tell.
        outages: The latest ones, in order.
    """

    marked_ms: int | None = None
    is_reported: bool = True
    outages: list[Outage] = field(default_factory=list)

    @property
    def known_ms(self) -> float:
        """No outage that is yet to be noted begins before this time."""
        if not self.is_reported:
            return math.inf
        return 0 if self.marked_ms is None else self.marked_ms + MARK_VALID_MS

    def note_serving(self, time_ms: int, *, is_new_owner: bool) -> None:
        """Take the mark of an owner that takes writes, which may end an outage."""
        previous_ms = time_ms - GRACE_MS_MAX if self.marked_ms is None else self.marked_ms
        if time_ms < previous_ms:  # another leader's clock, or one that was set back
            begun = (outage for outage in self.outages if outage.start_ms < time_ms)
            self.outages = [Outage(start_ms, min(end_ms, time_ms)) for start_ms, end_ms in begun]
        if time_ms - previous_ms > (MARK_VALID_MS if is_new_owner else GAP_MS_MAX):
            self.outages.append(Outage(previous_ms + MARK_VALID_MS, time_ms))
            del self.outages[:-OUTAGES_KEPT]
        self.marked_ms = time_ms
        self.is_reported = True

    def grace_end_ms(self, deadline_ms: float, lifetime_ms: float) -> float:
        """Return when a writer in this region has had its chance to renew an entity.

        After each outage it gets its lifetime again, within the limits of a grace. However many
        follow, that ends once the partition has taken writes for two lifetimes past the deadline.
        """
        written_ms = deadline_ms - lifetime_ms
        first = bisect.bisect_right(self.outages, written_ms, key=attrgetter("end_ms"))
        lifetime_ms = max(lifetime_ms, GRACE_MS_MIN)
        grace_end_ms = deadline_ms
        latest_ms = deadline_ms + 2 * lifetime_ms
        for start_ms, end_ms in self.outages[first:]:
            if start_ms >= grace_end_ms:
                break
            latest_ms += max(0, end_ms - max(start_ms, deadline_ms))
            grace_ms = min(lifetime_ms, max(GRACE_MS_MAX, end_ms - start_ms))
            grace_end_ms = max(grace_end_ms, min(end_ms + grace_ms, latest_ms))
        return grace_end_ms
