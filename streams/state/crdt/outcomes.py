"""What goes into a partition's machine, and what comes out. Pure."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from schemas import state_records
from schemas.changes import StateChange
from schemas.errors import EventError, UnknownBaseError
from schemas.ids import Version
from schemas.input_forms import form_of
from schemas.lifetimes import NEEDS_RULES_2, join_lifetime
from schemas.registry import Record, encode_event
from streams.state.crdt.entity import Entity
from streams.state.crdt.superseded import SupersededChange

Tracker = Callable[[Entity, StateChange, Version, int], int | None]
"""Applies a change under some merge rules as `Entity.apply` does, and keeps track of it."""
Entry = tuple[int, int, bytes | None, int | None]
"""A record's offset, append time, value and `copy`, as in `Position`. Plain tuples are quicker."""


class Position(NamedTuple):
    """Where a record stands.

    Attributes:
        region: Region whose log it is of.
        offset: Its offset there.
        time_ms: Its append time there, Unix milliseconds.
        copy: Its offset in our replica topic; None when it is our own log's.
    """

    region: str
    offset: int
    time_ms: int
    copy: int | None = None


class UnseenBeyond(NamedTuple):
    """The records of our log before `end` may have seen nothing beyond a version vector."""

    end: int
    vector: Mapping[str, int]

    def widened(self, other: "UnseenBeyond | None") -> "UnseenBeyond":
        """Return one that covers another, too."""
        if other is None:
            return self
        vector = {r: min(offset, other.vector.get(r, 0)) for r, offset in self.vector.items()}
        return UnseenBeyond(max(self.end, other.end), vector)


class Rejected(NamedTuple):
    """A record, or one change of it, that could not be handled.

    Attributes:
        change_index: Of the change; -1 for the whole record.
        event: The change alone, as a batch of its producer; None for the whole record.
    """

    change_index: int
    error: EventError
    event: bytes | None = None


@dataclass(slots=True)
class Outcome:
    """What some records did. Only the last of them has `rejected`, `wanted` or `superseded` parts.

    Attributes:
        is_duplicate: The records were known; nothing happened.
        stamps: Hybrid timestamp of every change that was handled, also of hidden ones. For a
            late one, that of its record.
        touched: Entities whose fields changed, in order, maybe more than once.
        rejected: What has to go to the dead letters.
        wanted: Whole documents that producers of this log have to be asked for.
        superseded: The changes that have lost by their timestamps.
    """

    is_duplicate: bool
    stamps: list[int] = field(default_factory=list)
    touched: list[Entity] = field(default_factory=list)
    rejected: list[Rejected] = field(default_factory=list)
    wanted: list[Record] = field(default_factory=list)
    superseded: list[SupersededChange] = field(default_factory=list)
    record_count: int = 1

    def reject(
        self, producer: str, change: StateChange, index: int, stamp: int, error: EventError
    ) -> None:
        """Note a change that could not be handled."""
        self.rejected.append(rejection(producer, change, index, error))
        if isinstance(error, UnknownBaseError):
            self.wanted.append(wanted(change, error, stamp))


def changes_of(value: bytes | None, region: str) -> tuple[str, Iterable[StateChange]]:
    """Return a record's producer and the changes to apply: none if its origin converts it."""
    try:
        return state_records.changes_of(value, region)
    except EventError:
        if form_of(value) is None:
            raise
        return "", []


def as_batch(producer: str, change: StateChange) -> bytes:
    """Return one change as a record's value, for its dead letter."""
    return encode_event("StateBatch", {"producer": producer, "changes": [join_lifetime(change)]})


def rejection(producer: str, change: StateChange, index: int, error: EventError) -> Rejected:
    """Return what goes to the dead letters for one change of a record."""
    error.release_frames()  # also if the change is rerouted, and gets no letter
    if producer == "json" and str(error).endswith(NEEDS_RULES_2):
        return Rejected(-1, error)  # the letter that releases wrote, so a replay adds no second
    return Rejected(index, error, None if "steps" in change else as_batch(producer, change))


def wanted(change: StateChange, error: UnknownBaseError, stamp: int) -> Record:
    """Return what to ask a producer for."""
    return {
        "producer": error.producer,
        "entity_id": error.entity_id,
        "entity_type": change["entity_type"],
        "hybrid_timestamp": stamp,
    }
