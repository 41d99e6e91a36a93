"""Where mirroring began in a partition that was not copied from its start. Pure."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, NamedTuple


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


class ReversedPartition(NamedTuple):
    """A seam, followed here by `unreplicated` records up to `target_end` that the source lacks.

    Attributes:
        first_skipped: First source offset before the seam whose record did not come from here.
    """

    source: int
    target: int
    target_end: int
    unreplicated: int
    first_skipped: int | None = None

    @property
    def seam(self) -> Seam:
        """What is stored with the position."""
        return Seam(Before.REVERSED, self.source, self.target, self.unreplicated)


class Reversal(NamedTuple):
    """What `dwcp mirror reverse` found. It holds only for the topics with these ids."""

    topic_id: str
    target_id: str
    partitions: list[ReversedPartition]

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "Reversal":
        """Read what `_asdict` gave; raises TypeError."""
        reversal = cls(**{name: fields[name] for name in cls._fields if name in fields})
        return reversal._replace(
            partitions=[ReversedPartition(*row) for row in reversal.partitions]
        )
