"""What the doctor has found. Pure."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from schemas.wording import counted, shown_names
from streams.mirror.doctor.comparison import Counts
from streams.mirror.model.copy_status import total
from streams.mirror.model.problems import Problem
from streams.mirror.topics.plan import Change

Row = dict[str, Any]


class Finding(StrEnum):
    """The doctor's own causes; for what would stop `mirror run`, it uses those of the status."""

    MISSING_RIGHT = "MissingRight"
    RECORDS_MISSING = "RecordsMissing"
    RECORDS_REPEATED = "RecordsRepeated"
    GROUP_WOULD_SKIP = "GroupWouldSkip"
    GROUP_WOULD_REPEAT = "GroupWouldRepeat"
    UNKNOWN = "Unknown"


class Start(StrEnum):
    """What decides where `mirror run` continues in a partition."""

    POSITION = "position"
    TAKEOVER = "takeover"
    RULE = "rule"


@dataclass(slots=True)
class PartitionReport:
    """One partition and its copy; None is unknown.

    Attributes:
        source_offsets: The first one that was compared, and the one after the last.
        continues_at: The source offset that `mirror run` would copy next.
    """

    partition: int
    compared: int = 0
    missing: int | None = None
    repeated: int | None = None
    foreign: int | None = None
    lag: int | None = None
    source_offsets: tuple[int, int] | None = None
    target_offsets: tuple[int, int] | None = None
    start: Start | None = None
    continues_at: int | None = None


@dataclass(slots=True)
class GroupPosition:
    """A group in one source partition, and where it would continue in the copy.

    Attributes:
        may_trail: Repeats are expected: it is still reading, or the replicator chose this offset.
        doubt: Why a count is unknown; empty if there is no copy yet.
    """

    group: str
    topic: str
    partition: int
    offset: int
    target_offset: int | None
    may_trail: bool
    counts: Counts = field(default_factory=Counts)
    doubt: str = ""


@dataclass(slots=True)
class FlowReport:
    """One flow. Only `problems` are findings; `window` is in offsets of each mirror partition."""

    window: int = 0
    problems: list[Problem] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)
    topics: list[Row] = field(default_factory=list)
    groups: list[Row] = field(default_factory=list)
    uncovered_topics: list[str] = field(default_factory=list)
    uncovered_groups: list[str] = field(default_factory=list)

    def add(self, cause: str, text: str) -> None:
        """Add a finding."""
        self.problems.append(Problem(cause, text))

    def add_group(self, group: str, positions: list[GroupPosition]) -> None:
        """Add a group's row and findings."""
        partitions = [
            {name: getattr(p, name) for name in ("topic", "partition", "offset", "target_offset")}
            | {"would_skip": p.counts.missing, "would_repeat": p.counts.repeated}
            for p in positions
        ]
        sums = {key: total(p[key] for p in partitions) for key in ("would_skip", "would_repeat")}
        self.groups.append({"group": group, **sums, "partitions": partitions})
        if skipping := [p for p in positions if p.counts.missing]:
            count = sum(p.counts.missing or 0 for p in skipping)
            text = f"{group} would skip {counted(count, 'record')} of {_places(skipping)}"
            self.add(Finding.GROUP_WOULD_SKIP, text)
        if repeating := [p for p in positions if p.counts.repeated and not p.may_trail]:
            count = sum(p.counts.repeated or 0 for p in repeating)
            text = f"{group} would repeat {counted(count, 'record')} of {_places(repeating)}"
            self.add(Finding.GROUP_WOULD_REPEAT, text)
        for doubt in sorted({p.doubt for p in positions} - {""}):
            places = _places([p for p in positions if p.doubt == doubt])
            self.add(Finding.UNKNOWN, f"group {group} in {places}: {doubt}")


def _places(positions: list[GroupPosition]) -> str:
    return shown_names([f"{position.topic}/{position.partition}" for position in positions], 1)
