"""Picks from our replica topic what a neighbour gets next of one origin's log. Pure."""

import enum
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple, Self

from connectors.log import LogRecord, RecordRange
from schemas.amendments import SWITCH
from schemas.changes import WITHHELD, is_withheld
from schemas.errors import EventError, MissingOriginError
from schemas.state_records import MARK, changes_of
from streams.federation.directory import RegionEntry
from streams.security.residency import Residency
from streams.state.records.previews import PREVIEW_OFFSET, is_wanted
from streams.state.records.replication import Copied, read_copied
from streams.state.snapshots.last_records import LastRecord


class Obstacle(enum.Enum):
    """Why the next record cannot be forwarded; the value completes a sentence about us."""

    MISSING = "does not have these records in its log"
    FORKED = "has another history of this log"
    WITHHELD = "may not hold some of these changes (residency.key_spaces)"
    RESTRICTED = "may not pass on some of these changes (its residency.key_spaces)"
    PRIVATE = "may not pass on these changes (state.replicated of their region)"


class Policy(NamedTuple):
    """Residency for one origin's records on one hop.

    Attributes:
        residency: Keeps back what the origin's rules, or ours, keep from the neighbour.
        passes_withheld: What was withheld from us is also kept from the neighbour. Otherwise such
            a record must come another way, or the neighbour would lose changes unnoticed.
        stops_at: Those of our own rules that another path avoids. The neighbour waits for that.
        is_private: The origin has stopped replicating, so only records without changes pass.
    """

    residency: Residency
    passes_withheld: bool
    stops_at: Residency | None = None
    is_private: bool = False

    @classmethod
    def of(
        cls,
        origin: RegionEntry | None,
        own: Residency,
        region: str,
        peer: str,
        bypassed: Collection[str] = (),
    ) -> Self:
        """Return the policy from `region` to `peer`; `origin` is None if its rules are unknown.

        `bypassed` are the key-spaces that we keep from the peer, and that it can get another way.
        """
        if origin is None:
            return cls(own, passes_withheld=False)
        kept = set(origin.residency.kept_from(peer))
        if peer != region:  # else we read the origin's Kafka, and nothing leaves
            kept.update(own.kept_from(peer))
        passes_withheld = kept.difference(bypassed).issuperset(origin.residency.kept_from(region))
        rules = Residency(key_spaces=dict.fromkeys(kept, ()), clear_text=origin.clear_text)
        stops_at = Residency(key_spaces=dict.fromkeys(bypassed, ())) if bypassed else None
        return cls(rules, passes_withheld, stops_at, bool(origin.residency.log_refusal(peer)))

    def obstacle(self, record: LogRecord) -> Obstacle | None:
        """Return why a record must reach the neighbour another way, if that is so."""
        if self.is_private and record.value not in (MARK, SWITCH):
            return Obstacle.PRIVATE
        if not self.passes_withheld and has_withheld(record):
            return Obstacle.WITHHELD
        if self.stops_at is not None and not self.stops_at.is_free(record):
            return Obstacle.RESTRICTED
        return None


@dataclass(slots=True, eq=False)
class Subscription:
    """A neighbour's position in one partition of an origin's log.

    Attributes:
        alias: The partition number that its ranges carry on the link.
        offset: The next offset of the origin's log that the neighbour lacks.
        position: The next offset of our replica topic to look at.
        obstacle: Set when it cannot go on.
        last: The neighbour's last record, if it names one, until ours has been compared with it.
        is_forked: Our latest copy at the offset of `last` is another record.
    """

    origin: str
    partition: int
    alias: int
    offset: int
    position: int = 0
    obstacle: Obstacle | None = None
    last: LastRecord | None = None
    is_forked: bool = False

    @property
    def first_needed(self) -> int:
        """The offset of the origin's log from which copies have to be looked at."""
        if self.last:
            return min(self.offset, self.last.offset)
        return max(0, self.offset - 1)  # previews stand before their change

    def take(self, copies: Iterable[Copied], end: int, policy: Policy) -> RecordRange:
        """Return what follows without a hole, of the origin's copies before our offset `end`."""
        first, records = self.offset, []
        for copy in copies:
            if self._is_next_preview(copy) and not policy.is_private:
                records.append(copy.record)
            if self.last and copy.covers_from <= self.last.offset <= copy.record.offset:
                # After `dwcp topics accept` an offset can have two copies, and the later counts.
                self.is_forked = LastRecord.of(copy.record) != self.last
            if copy.record.offset < self.offset:
                continue
            if self.is_forked:
                self.obstacle = Obstacle.FORKED
            elif copy.covers_from > self.offset:
                self.obstacle = Obstacle.MISSING
            elif obstacle := policy.obstacle(copy.record):
                self.obstacle = obstacle
            if self.obstacle is not None:
                end = copy.position
                break
            records.append(copy.record)
            self.offset, self.last = copy.record.offset + 1, None
        self.position = max(self.position, end)
        return RecordRange(self.alias, first, self.offset, records)

    def _is_next_preview(self, copy: Copied) -> bool:
        if copy.record.offset != PREVIEW_OFFSET or self.is_forked:
            return False
        return copy.covers_from <= self.offset and is_wanted(copy.record, self.offset)


def by_origin(records: Iterable[LogRecord]) -> dict[str, list[Copied]]:
    """Group replica records by the region that wrote them."""
    copies: dict[str, list[Copied]] = {}
    for record in records:
        try:
            copy = read_copied(record)
        except MissingOriginError:
            continue  # not written by DWCP; it is in our dead letters
        copies.setdefault(copy.origin, []).append(copy)
    return copies


def has_withheld(record: LogRecord) -> bool:
    """Tell whether a record has a gap in place of a change."""
    if record.value is None or WITHHELD.encode() not in record.value:
        return False
    try:
        _, changes = changes_of(record.value, "")
    except EventError:
        return False
    return any(map(is_withheld, changes))
