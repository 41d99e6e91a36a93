"""Chooses where one partition of one origin's log is read from; routes may overlap. Pure.

The origin's link is preferred, then its Kafka, and then the neighbour with the shortest path. A
route is dropped if it delivers nothing for `STALL_S` while another is ahead.
"""

import enum
import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

LINK_GRACE_S: Final = 2.0  # links reconnect at every rebalance; do not fetch a backlog twice
STALL_S: Final = 3.0  # behind and without progress, until another route is tried
AVOID_S: Final = 30.0  # until a route that failed is preferred again
DOWN_S: Final = 10.0  # behind and without progress, until status says so
BULK_RECORDS: Final = 1_000  # between two updates; so many are a backlog
_PATIENCE_S_MAX: Final = 600.0


class OriginPartition(NamedTuple):
    """One partition of one region's state topic."""

    origin: str
    partition: int


class Kind(enum.IntEnum):
    """Kinds of route, the preferred one first."""

    LINK = enum.auto()  # the origin sends it
    KAFKA = enum.auto()  # we read the origin's cluster
    FORWARDED = enum.auto()  # a neighbour sends its copy


class Offer(NamedTuple):
    """A route that is available.

    Attributes:
        via: The region that we would read from.
        offset: How far its last digest says it is.
        path: The regions that new records pass, from the origin to `via`. Empty if `via` receives
            none at present, or does not say.
    """

    kind: Kind
    via: str
    offset: int = 0
    path: tuple[str, ...] = ()

    @property
    def source(self) -> tuple[Kind, str]:
        """What identifies the route from one digest to the next."""
        return self.kind, self.via

    @property
    def cost(self) -> tuple[float, Kind]:
        """Lower is better."""
        return len(self.path) or math.inf, self.kind


class Route:
    """The route of one `OriginPartition` over time.

    Partitions take turns on a source. For example, while a link carries the backlog of partition 0,
    partition 1 may get nothing for 20 s. That is no fault, so its time starts after the backlog.

    Attributes:
        chosen: The offer in use.
        refusal: Why a neighbour could not forward; cleared by the next progress.
        backlog_s: When its source last brought a part of a backlog, of this partition or another.
    """

    def __init__(self, offset: int, now_s: float) -> None:
        self.chosen: Offer | None = None
        self.refusal = ""
        self.backlog_s = -math.inf
        self._offset = offset
        self._progress_s = self._chosen_s = now_s
        self._behind_since_s: float | None = None
        self._lagging_since_s = math.inf  # likewise, but progress does not end it
        self._patience_s = STALL_S
        self._refused_until_s: dict[tuple[Kind, str], float] = {}
        self._avoided_until_s: dict[tuple[Kind, str], float] = {}

    def note_delivery(self, kind: Kind, via: str, now_s: float) -> None:
        """Note that records arrived, even if we had them: that route works."""
        if kind is Kind.LINK:
            self._avoided_until_s.pop((kind, via), None)
        if self.chosen is not None and self.chosen.source == (kind, via):
            self._note_progress(now_s)

    def note_refusal(self, kind: Kind, via: str, reason: str, now_s: float) -> None:
        """Leave a neighbour that cannot forward the next record."""
        self._refused_until_s[kind, via] = now_s + AVOID_S
        if self.chosen is not None and self.chosen.source == (kind, via):
            self.chosen, self.refusal = None, reason

    def update(self, offset: int, offers: Sequence[Offer], now_s: float, *, is_peer: bool) -> None:
        """Choose among the offers, given the next offset that we lack."""
        if offset != self._offset:
            if self.chosen is not None:  # else these records were sent before a refusal
                self._note_progress(now_s)
                if (
                    offset - self._offset >= BULK_RECORDS
                    or now_s >= self._lagging_since_s + STALL_S
                ):
                    self.backlog_s = now_s
            self._offset = offset
        if all(offer.offset <= offset for offer in offers):
            self._behind_since_s, self._lagging_since_s = None, math.inf
        elif self._behind_since_s is None:
            self._behind_since_s = now_s
            self._lagging_since_s = min(self._lagging_since_s, now_s)
        source = self.chosen and self.chosen.source
        current = next((offer for offer in offers if offer.source == source), None)
        if is_peer and current is None and now_s - self._progress_s < LINK_GRACE_S:
            offers = [offer for offer in offers if offer.kind <= Kind.KAFKA]
        self.chosen = self._choose(current, offers, now_s)
        if self.chosen is not current:
            self._chosen_s = now_s

    def stalled_s(self, now_s: float) -> float:
        """Return for how long records that exist have not been arriving, with no backlog ahead."""
        return min(self._waited_s(now_s), now_s - self.backlog_s)

    def silent_s(self, now_s: float) -> float:
        """Return for how long the chosen route has brought nothing, with no backlog ahead."""
        return now_s - max(self._progress_s, self._chosen_s, self.backlog_s)

    def path(self, now_s: float) -> tuple[str, ...]:
        """Return the regions that new records pass on their way here; empty if none arrive."""
        if self.chosen is None or self.refusal or self.stalled_s(now_s) >= DOWN_S:
            return ()
        return self.chosen.path

    def _waited_s(self, now_s: float) -> float:
        return 0.0 if self._behind_since_s is None else now_s - self._behind_since_s

    def _choose(self, current: Offer | None, offers: Sequence[Offer], now_s: float) -> Offer | None:
        def is_avoided(offer: Offer) -> bool:
            return self._avoided_until_s.get(offer.source, now_s) > now_s

        others = [
            offer
            for offer in offers
            if offer is not current
            and (offer.path or offer.offset > self._offset)
            and self._refused_until_s.get(offer.source, now_s) <= now_s
        ]
        # A route that stalled goes last, but stays: the fault may have been further upstream.
        others.sort(key=lambda offer: (is_avoided(offer), offer.cost, -offer.offset, offer.via))
        if not others:
            return current
        best = others[0]
        if current is None or (not current.path and current.offset <= self._offset):
            return best
        ahead = [offer for offer in others if offer.offset > self._offset]
        if ahead and min(self._waited_s(now_s), now_s - self._chosen_s) >= self._patience_s:
            self._avoided_until_s[current.source] = now_s + AVOID_S
            if current.offset > self._offset:  # if all are slow to start, one must get the time
                self._patience_s = min(2 * self._patience_s, _PATIENCE_S_MAX)
            return ahead[0]
        return best if best.path and best.cost < current.cost and not is_avoided(best) else current

    def _note_progress(self, now_s: float) -> None:
        self._progress_s, self._behind_since_s = now_s, None
        self._patience_s, self.refusal = STALL_S, ""


def share_backlogs(routes: Iterable[Route]) -> None:
    """Tell each route when its source last brought a part of any backlog."""
    by_source = defaultdict[tuple[Kind, str], list[Route]](list)
    for route in routes:
        if route.chosen is not None:
            by_source[route.chosen.source].append(route)
    for siblings in by_source.values():
        latest_s = max(route.backlog_s for route in siblings)
        for route in siblings:
            route.backlog_s = latest_s
