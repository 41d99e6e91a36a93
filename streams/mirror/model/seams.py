"""Where mirroring began in a partition that was not copied from its start. Pure.

A *seam* is that pair of offsets: one in the source, and one in the copy.

A topic that moves back and forth keeps the positions of earlier reversals. Their offsets do not
show their age, because a log may have been truncated since. So a reversal names the position that
it supersedes; any other was stored after it.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

TABLES_IN_DOUBT: Final = "some keys may differ since a promotion"  # begins a warning's text


class Before(StrEnum):
    """What became of the source's records before a seam."""

    LEFT_OUT = "left-out"  # by the rule's `at`
    MIRRORMAKER = "mirrormaker"  # it copied them
    REVERSED = "reversed"  # they came from here


class Seam(NamedTuple):
    """The first source offset that we mirror, and the offset here at which the shared past ends.

    Attributes:
        before: A `Before`.
        unreplicated: Records after `target` that the source lacks. Two reversals of an idle topic
            differ in nothing else.
    """

    before: str
    source: int
    target: int
    unreplicated: int = 0


class Standing(NamedTuple):
    """What tells a position from any that follows it."""

    offset: int
    target_end: tuple[int, int] | None
    seam: Seam | None

    @classmethod
    def from_json(cls, fields: Sequence[Any]) -> "Standing":
        """Read what JSON has made of one; raises TypeError or ValueError."""
        offset, end, seam = fields
        return cls(offset, end and (*end,), seam and Seam(*seam))


class StrayWrites(NamedTuple):
    """Records that producers wrote at [target, target_end) while the topic was mirrored back.

    Attributes:
        source: The source offset after the last record that was mirrored before them.
    """

    source: int
    target: int
    target_end: int
    records: int
    is_reconciled: bool = False


class ReversedPartition(NamedTuple):
    """A seam, followed here by `unreplicated` records up to `target_end` that the source lacks.

    Attributes:
        first_skipped: First source offset before the seam whose record did not come from here.
        handover: Our offset and leader epoch that the promoted region had reached. It identifies
            the promotion; None if release 0.2.0 planned the reversal.
        superseded: The position that was stored here when it was planned.
        ends_differ: The last records before the seam are known to differ between the two logs.
        tables_in_doubt: The topic is compacted, and tombstones may have expired unmirrored.
        is_added: The topic got this partition after it was last mirrored.
        is_reconciled: A failback has replayed or skipped the unreplicated records.
    """

    source: int
    target: int
    target_end: int
    unreplicated: int
    first_skipped: int | None = None
    handover: tuple[int, int] | None = None
    superseded: Standing | None = None
    ends_differ: bool = False
    tables_in_doubt: bool = False
    is_added: bool = False
    is_reconciled: bool = False
    strays: tuple[StrayWrites, ...] = ()

    @property
    def seam(self) -> Seam:
        """What is stored with the position."""
        return Seam(Before.REVERSED, self.source, self.target, self.unreplicated)

    @property
    def may_differ(self) -> bool:
        """Whether a failback has yet to compare the two logs."""
        return not self.is_reconciled and (self.unreplicated > 0 or self.tables_in_doubt)

    @property
    def reconciled_strays(self) -> list[StrayWrites]:
        """Those that groups pass over."""
        return [stray for stray in self.strays if stray.is_reconciled]

    def past_strays(self, source_offset: int) -> int:
        """Return the end of the last of those before a source offset; 0 if there is none."""
        ends = (s.target_end for s in self.reconciled_strays if s.source <= source_offset)
        return max(ends, default=0)

    def supersedes(self, position: Standing) -> bool:
        """Tell whether a position of the same two topics is from before this reversal."""
        if self.handover is None:
            return position.offset <= self.source and position.seam != self.seam
        return position == self.superseded != (self.source, None, self.seam)


COPIED_WHOLE: Final = ReversedPartition(0, 0, 0, 0, handover=(0, -1), is_reconciled=True)
"""Holds the stray writes of a partition that was empty or missing, and so has no seam."""

_FIRST_FIELDS: Final = 5  # of a partition are stored in `partitions`, the rest in `identities`


class Reversal(NamedTuple):
    """What `dwcp mirror reverse` found. It holds only for the topics with these ids.

    Attributes:
        planned_ms: Later than the opposite direction was last mirrored, whatever the clocks say.
        was_standby: The topic began as a mirror topic of the promoted one.
        is_standby: A cutover has also made it an ordinary mirror topic again. Any other reversed
            topic counts as an original, which must never come to keep less.
    """

    topic_id: str
    target_id: str
    partitions: list[ReversedPartition]
    planned_ms: int = 0
    was_standby: bool = False
    is_standby: bool = False

    def partition(self, ids: tuple[str, str], number: int) -> ReversedPartition | None:
        """Return what it says about a partition of the topics with these ids."""
        is_covered = self[:2] == ids and number < len(self.partitions)
        return self.partitions[number] if is_covered else None

    def covering(self, partition_count: int) -> "Reversal":
        """Add the partitions that were empty or missing when it was planned."""
        unplanned = COPIED_WHOLE._replace(is_added=bool(self.partitions))
        added = [unplanned] * (partition_count - len(self.partitions))
        return self._replace(partitions=[*self.partitions, *added])

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        return self._asdict() | {
            "partitions": [partition[:_FIRST_FIELDS] for partition in self.partitions],
            "identities": [partition[_FIRST_FIELDS:] for partition in self.partitions],
        }

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "Reversal":
        """Read `to_json` of any release; raises TypeError or ValueError."""
        reversal = cls(**{name: fields[name] for name in cls._fields if name in fields})
        partitions = [ReversedPartition(*row) for row in reversal.partitions]
        for number, (handover, superseded, *flags) in enumerate(
            fields.get("identities", ())[: len(partitions)]
        ):
            identity = (handover and (*handover,), superseded and Standing.from_json(superseded))
            row = (*partitions[number][:_FIRST_FIELDS], *identity, *flags)
            partition = ReversedPartition(*row[: len(ReversedPartition._fields)])
            strays = tuple(StrayWrites(*stray) for stray in partition.strays)
            partitions[number] = partition._replace(strays=strays)
        return reversal._replace(partitions=partitions)
