"""What a failover or failback plans for each part, and what has come of it."""

from enum import StrEnum, auto
from typing import Any

from pydantic import BaseModel, Field

from dwcp.client.log_takeovers import TakeoverReport
from streams.federation.failovers import PartName
from streams.mirror.cutover.report import Report as CutoverReport


class Outcome(StrEnum):
    """Where a part stands."""

    NOTHING = auto()  # there is nothing of its kind to move
    FINISHED_EARLIER = auto()
    PLANNED = auto()
    DONE = auto()
    REFUSED = auto()  # in part or as a whole; `problems` says why


class KeyConflict(BaseModel):
    """A key for which the operator chooses. `values` are by region; null means absent."""

    key: str
    values: dict[str, Any]
    kept: str | None = None


class PartReport(BaseModel):
    """One part.

    Attributes:
        summary: What moves, in words.
        names: The topics, groups or logs that move.
        at_risk: What may be lost or duplicated.
        file: Where its stranded data was saved.
    """

    outcome: Outcome = Outcome.NOTHING
    summary: str = ""
    names: list[str] = []
    counts: dict[str, int] = {}
    at_risk: list[str] = []
    notes: list[str] = []
    problems: list[str] = []
    conflicts: list[KeyConflict] = []
    file: str | None = None
    logs: list[TakeoverReport] = []
    cutover: CutoverReport | None = None

    def refuse(self, *problems: str) -> None:
        """Add problems, if there are any."""
        self.problems = [*dict.fromkeys((*self.problems, *problems))]
        if self.problems:
            self.outcome = Outcome.REFUSED

    def finish(self) -> None:
        """Note that all which was not refused is done."""
        self.outcome = Outcome.REFUSED if self.problems else Outcome.DONE


class RecoveryReport(BaseModel, validate_by_name=True, serialize_by_alias=True):
    """A whole command."""

    source: str = Field(alias="from")
    target: str = Field(alias="to")
    warnings: list[str] = []
    parts: dict[PartName, PartReport] = {}

    @property
    def ok(self) -> bool:
        """Whether no part is refused."""
        return all(part.outcome is not Outcome.REFUSED for part in self.parts.values())


def counted(count: int, noun: str) -> str:
    """Return such as `1 topic` or `1,200 keys`."""
    return f"{count:,} {noun}{'s' * (count != 1)}"
