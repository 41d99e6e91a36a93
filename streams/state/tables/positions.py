"""How far a state partition has loaded a table's input. Pure."""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple, Self

from connectors.log import EpochOffset
from streams.state.tables.declarations import DataFormat
from streams.state.tables.tombstone_times import EventTime

_NEVER_MS: Final = 1 << 62


class Position(NamedTuple):
    """The next offset of an input's partition.

    Attributes:
        latest_ms: The greatest time of the rows before it.
        event_ms: The time of the last change event before it, if there is one.
        event_sent_ms: That event's timestamp; None if 0.8.0 has read it.
    """

    offset: int
    latest_ms: int = 0
    event_ms: int | None = None
    event_sent_ms: int | None = None

    @property
    def event(self) -> EventTime | None:
        """The last change event. Without its timestamp, a tombstone gets its very time."""
        if self.event_ms is None:
            return None
        return EventTime(self.event_ms, self.event_sent_ms or _NEVER_MS)

    def after(self, offset: int, event: EventTime | None) -> Self:
        """Return the position at a later offset, which follows this event."""
        event_ms, sent_ms = event or (None, None)
        return self._replace(offset=offset, event_ms=event_ms, event_sent_ms=sent_ms)


class InputNote(NamedTuple):
    """What the owners of a state partition tell their successors about one input.

    Attributes:
        topic_id: Of the input.
        envelope: With which its records were read.
        reading: How often it has been read from its start before.
        positions: By its partitions; one that is missing is read from its start.
        advanced_ms: When a position last changed, in Unix milliseconds.
        fetched_ends: By its partitions, how far they were fetched. Their leader epochs reveal an
            election that has lost records, also after the partition has grown again.
        has_rows: A record of this reading has had a row for the state partition.
        has_letters: A record of this reading could not be read.
        judged_ends: By its partitions, the offset before which an earlier reading has already
            weighed the records against other writers' rows.
    """

    topic_id: str = ""
    envelope: str = ""
    reading: int = 0
    positions: Mapping[int, Position] = {}
    advanced_ms: int = 0
    fetched_ends: Mapping[int, EpochOffset] = {}
    has_rows: bool = False
    has_letters: bool = False
    judged_ends: Mapping[int, int] = {}

    @classmethod
    def decode(cls, text: str | None) -> Self:
        """Read what `encode` wrote, in this release or a later one."""
        if not text:
            return cls()
        fields = json.loads(text)
        positions = {int(n): Position(*one[:4]) for n, one in fields["positions"].items()}
        topic_id, envelope, reading = fields["topic_id"], fields["envelope"], fields["reading"]
        ends = {int(n): EpochOffset(*end[:2]) for n, end in fields.get("fetched_ends", {}).items()}
        has_rows = fields.get("has_rows", any(one.latest_ms for one in positions.values()))
        note = cls(topic_id, envelope, reading, positions, fields["advanced_ms"], ends)
        has_letters = fields.get("has_letters", False)
        judged_ends = {int(n): end for n, end in fields.get("judged_ends", {}).items()}
        return note._replace(has_rows=has_rows, has_letters=has_letters, judged_ends=judged_ends)

    @property
    def has_read(self) -> bool:
        """Whether the table has had a record, in this reading or an earlier one."""
        return bool(self.reading or self.has_rows or self.fetched_ends)

    def encode(self) -> bytes:
        """Write it as JSON."""
        return json.dumps(self._asdict(), separators=(",", ":")).encode()

    def with_fetched(self, ends: Mapping[int, EpochOffset]) -> Self:
        """Return the note with the furthest of its own `fetched_ends` and these."""
        furthest = {n: max(end, self.fetched_ends.get(n, end)) for n, end in ends.items()}
        return self._replace(fetched_ends={**self.fetched_ends, **furthest})

    def anew(self, topic_id: str, envelope: str) -> Self:
        """Return the note with which an input is read from its start."""
        return type(self)(topic_id, envelope, self.reading + bool(self.topic_id))

    def reread(self, envelope: str) -> Self:
        """As `anew`, for the same records in another `Table.way_of_reading`."""
        note = self.anew(self.topic_id, envelope)
        former, wanted = _options_in(self.envelope), _options_in(envelope)
        has_new_rows = self.has_letters and former != wanted
        if former[:2] != wanted[:2] or has_new_rows:
            return note
        ends = {n: max(one.offset, self.judged_ends.get(n, 0)) for n, one in self.positions.items()}
        return note._replace(judged_ends={**self.judged_ends, **ends})


def _options_in(way_of_reading: str) -> list[str]:
    """Return the envelope, the key's format and the value's."""
    return [*way_of_reading.split(" "), DataFormat.AUTO, DataFormat.AUTO][:3]
