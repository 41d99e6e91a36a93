"""What a module reports when something is wrong. Pure.

Status, `dwcp status --check`, the metrics and the console show these problems, and judge nothing
themselves.
"""

from dataclasses import dataclass
from enum import StrEnum, auto


class Severity(StrEnum):
    """How much a problem matters, the least first. All but a warning fail `--check`."""

    WARNING = auto()  # a risk; everything still works
    UNKNOWN = auto()  # something has not been checked yet
    DEGRADED = auto()  # a part of the module's work is not done
    FAILED = auto()  # none of it is done


class ProblemKind(StrEnum):
    """What is wrong. Programs and alert rules rely on these names."""

    PARTITIONS_UNREACHED = auto()
    REGION_UNLISTED = auto()
    ADDRESS_OVERRIDDEN = auto()
    STATE_TRANSFER = auto()


@dataclass(frozen=True, slots=True)
class Problem:
    """One thing that is wrong at a node.

    Attributes:
        module: A key of the status' `modules`, such as `links`.
        cause: What was observed, as a clause without a full stop.
        remedy: What to do about it, likewise.
    """

    module: str
    kind: ProblemKind
    severity: Severity
    cause: str
    remedy: str = ""
