"""What tables ask the erasures of their region. Pure."""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple


class InputRecord(NamedTuple):
    """Where and when a row's record was written.

    Attributes:
        event_ms: When a change event's row counts as written, which may be long before its record.
    """

    topic_id: str
    partition: int
    offset: int
    time_ms: int
    is_replayed: bool = False
    event_ms: int | None = None


class Erased(enum.Enum):
    """When a record's subject was erased."""

    NEVER = enum.auto()
    BEFORE = enum.auto()
    SINCE = enum.auto()


Judge = Callable[[str, InputRecord], Erased]
"""Given an entity's id and its record."""


@dataclass(frozen=True, slots=True)
class Erasures:
    """The two questions that tables ask about erased subjects.

    Attributes:
        judge_of: Returns the judge of an input; None if none of its subjects was erased.
        is_pending: Tells whether an entity has yet to be erased from a state partition.
    """

    judge_of: Callable[[str], Judge | None]
    is_pending: Callable[[str, int], bool]
