"""Partitions that wait: a record was written by a schema that this node does not know yet.

Nothing behind it in that topic is applied until a newer node recovers the partition, or an
operator's `RecordSkipped` arrives in the origin's log. Later records are only searched for that.
"""

from dataclasses import dataclass

from connectors.log import LogRecord
from schemas.errors import DwcpError, EventError
from schemas.registry import decode_event
from streams.state.records.replication import Origin


@dataclass(slots=True)
class Pause:
    """Why a topic of a partition waits.

    Attributes:
        origin: Where the record stands that nobody here can read.
        error: What an operator has to know.
        is_decided: An operator lets all regions pass over it.
    """

    origin: Origin
    error: DwcpError
    is_decided: bool = False

    def look_at(self, origin: Origin, record: LogRecord) -> None:
        """Look whether a later record is the decision."""
        if origin.region == self.origin.region and record.value is not None:
            self.is_decided |= skipped_by(record.value) == self.origin.offset


def skipped_by(event: bytes) -> int | None:
    """Return the offset of the record that an event lets all regions skip; None: it is no such."""
    try:
        name, found = decode_event(event)
    except EventError:
        return None  # it gets its turn when the topic goes on
    return int(found["offset"]) if name == "RecordSkipped" else None
